import { isDeepStrictEqual } from 'node:util'

type Fields = Record<string, unknown>

const mutatorNamePattern = /^(set.*|add|delete|clear|pop|shift|splice|sort|reverse)$/

/**
 * A copy of the state for code that runs during a method but outside its async context. That code may be a timer, which
 * must not see the method's changes, or a callback that the method awaits, whose changes must not be silently lost. The
 * copy therefore detects writes.
 *
 * Freezing the copy wouldn't work, because writes from non-strict code would be silently ignored. Neither would a
 * `Proxy`, because it can't be cloned.
 */
export class OutOfContextState {
  readonly value: unknown
  #isWritten = false
  /**
   * The properties that exist only in the method's copy. They are added to this copy as non-enumerable properties, so
   * that a `delete` can be detected.
   */
  readonly #hiddenProperties = new Map<object, Set<string>>()

  constructor(value: unknown) {
    this.value = value
  }

  /**
   * Whether a write to this copy has been intercepted. Writes are intercepted only in the parts that the running method
   * has changed in its own copy. All other writes show up in `value`.
   */
  get isWritten(): boolean {
    const isRemoved = ([object, names]: [object, Set<string>]) =>
      [...names].some((name) => !Object.hasOwn(object, name))
    return this.#isWritten || [...this.#hiddenProperties].some(isRemoved)
  }

  /**
   * Intercepts writes to the parts of this copy that differ from the method's copy (`changed`). Otherwise, code that
   * tried to restore an old value would leave this copy unchanged, and the write would go undetected.
   */
  watch(changed: unknown): void {
    if (!this.isWritten) this.#watch(this.value, changed)
  }

  #watch(own: unknown, changed: unknown): void {
    if (isDeepStrictEqual(own, changed)) return
    if (!isObject(own) || ArrayBuffer.isView(own)) return
    const markWritten = (): void => void (this.#isWritten = true)
    const other = (isObject(changed) ? changed : {}) as Fields
    const isPlain = Object.getPrototypeOf(own) === Object.prototype
    for (const name of Object.getOwnPropertyNames(Object.getPrototypeOf(own) ?? {}))
      if (mutatorNamePattern.test(name)) Object.defineProperty(own, name, { value: markWritten, configurable: true })
    if (own instanceof Map && changed instanceof Map) for (const [key, part] of own) this.#watch(part, changed.get(key))
    for (const [name, part] of Object.entries(own)) {
      if (isDeepStrictEqual(part, other[name])) continue
      Object.defineProperty(own, name, { get: () => part as unknown, set: markWritten })
      this.#watch(part, other[name])
    }
    for (const name of isPlain ? Object.keys(other) : []) {
      if (name in own) continue
      Object.defineProperty(own, name, { set: markWritten, configurable: true })
      this.#hiddenProperties.set(own, (this.#hiddenProperties.get(own) ?? new Set<string>()).add(name))
    }
  }
}

function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null
}
