import { isDeepStrictEqual } from 'node:util'

type Fields = Record<string, unknown>

const mutators = /^(set.*|add|delete|clear|pop|shift|splice|sort|reverse)$/

/**
 * The state for code that runs beside a method, outside its async context. That may be a timer, which must not see the
 * method's changes, or a callback that the method awaits, whose changes must not get lost. So the copy notices writes.
 *
 * A frozen copy would drop the writes of non-strict code without an error, and a proxy cannot be cloned.
 */
export class OutOfContextState {
  readonly value: unknown
  /** Whether the copy lacked a change of the method when other code got it. */
  isStale = false
  #isWritten = false
  /**
   * Fields that only the method's copy has. This copy has them as hidden fields, so that a `delete` can be detected.
   */
  readonly #hidden = new Map<object, Set<string>>()

  constructor(value: unknown) {
    this.value = value
  }

  /** Whether a write has tried to undo a change of the method. All other writes show in the value. */
  get isWritten(): boolean {
    const isRemoved = ([object, names]: [object, Set<string>]) =>
      [...names].some((name) => !Object.hasOwn(object, name))
    return this.#isWritten || [...this.#hidden].some(isRemoved)
  }

  /** Watches the parts that differ in the method's copy: a write of their earlier value would leave no trace. */
  watch(changed: unknown): void {
    if (!this.isWritten) this.#watch(this.value, changed)
  }

  #watch(own: unknown, changed: unknown): void {
    if (isDeepStrictEqual(own, changed)) return
    this.isStale = true
    if (!isObject(own) || ArrayBuffer.isView(own)) return
    const markWritten = (): void => void (this.#isWritten = true)
    const other = (isObject(changed) ? changed : {}) as Fields
    const isPlain = Object.getPrototypeOf(own) === Object.prototype
    for (const name of Object.getOwnPropertyNames(Object.getPrototypeOf(own) ?? {}))
      if (mutators.test(name)) Object.defineProperty(own, name, { value: markWritten, configurable: true })
    if (own instanceof Map && changed instanceof Map) for (const [key, part] of own) this.#watch(part, changed.get(key))
    for (const [name, part] of Object.entries(own)) {
      if (isDeepStrictEqual(part, other[name])) continue
      Object.defineProperty(own, name, { get: () => part as unknown, set: markWritten })
      this.#watch(part, other[name])
    }
    for (const name of isPlain ? Object.keys(other) : []) {
      if (name in own) continue
      Object.defineProperty(own, name, { set: markWritten, configurable: true })
      this.#hidden.set(own, (this.#hidden.get(own) ?? new Set<string>()).add(name))
    }
  }
}

function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null
}
