import { EventEmitter } from 'node:events'

/** The object through which the application uses a map, a counter or a presence list. */
export interface Handle {
  readonly name: string
  /** Whether the handle has state other than its listeners. */
  readonly isInUse?: boolean
  eventNames(): readonly unknown[]
}

/**
 * Caches the handles of one kind by name, so that the application always sees the same handle for a name. A handle that
 * can be recreated is held weakly, because it takes more memory than a small table, and an application may read an
 * unbounded number of names.
 */
export class HandleCache<T extends Handle> {
  readonly #create: (name: string) => T
  readonly #strongRefs = new Map<string, T>()
  readonly #weakRefs = new Map<string, WeakRef<T>>()
  readonly #finalizer = new FinalizationRegistry<string>((name) => {
    // The name may have a new handle by now.
    if (this.find(name) === undefined) this.#weakRefs.delete(name)
  })

  constructor(create: (name: string) => T) {
    this.#create = create
  }

  /** Finds or creates the handle for a name. */
  open(name: string): T {
    let handle = this.find(name)
    if (handle !== undefined) return handle
    handle = this.#create(name)
    this.#weakRefs.set(name, new WeakRef(handle))
    this.#finalizer.register(handle, name)
    this.updateRetention(handle)
    return handle
  }

  find(name: string): T | undefined {
    return this.#strongRefs.get(name) ?? this.#weakRefs.get(name)?.deref()
  }

  /** The handles that are held strongly. */
  get retained(): ReadonlyMap<string, T> {
    return this.#strongRefs
  }

  /** Holds a handle strongly while it has listeners, settings or other state, which garbage collection would lose. */
  updateRetention(handle: T): void {
    const isNeeded = handle.isInUse === true || handle.eventNames().length > 0 || handlesWithListenerLimit.has(handle)
    if (isNeeded) this.#strongRefs.set(handle.name, handle)
    else this.#strongRefs.delete(handle.name)
  }
}

/**
 * The handles on which `setMaxListeners` was called. Comparing with the default limit wouldn't reveal this, because the
 * default can change later.
 */
const handlesWithListenerLimit = new WeakSet<Handle>()

/** The methods that change an emitter's listeners. `once` and `prependOnceListener` go through these methods. */
const listenerMethods = [
  'on',
  'addListener',
  'prependListener',
  'off',
  'removeListener',
  'removeAllListeners',
  'setMaxListeners',
] as const

/**
 * Calls `changed` whenever the listeners of an instance of a class change. A `newListener` listener wouldn't work for
 * this, because `removeAllListeners()` removes it too.
 */
export function afterListenerChange<T extends Handle>(prototype: T, onChange: (handle: T) => void): void {
  for (const method of listenerMethods) {
    function value(this: T, ...values: unknown[]): T {
      Reflect.apply(EventEmitter.prototype[method], this, values)
      if (method === 'setMaxListeners') handlesWithListenerLimit.add(this)
      onChange(this)
      return this
    }
    Object.defineProperty(prototype, method, { value, writable: true, configurable: true })
  }
}
