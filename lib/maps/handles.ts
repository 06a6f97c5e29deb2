import { EventEmitter } from 'node:events'

/** The object through which the application uses a map, a counter or a presence list. */
export interface Handle {
  readonly name: string
  /** Whether the handle holds state, other than listeners, that would be lost if it were garbage-collected. */
  readonly isInUse?: boolean
  eventNames(): readonly unknown[]
}

/**
 * Caches map, counter or presence handles by name, so that the application always sees the same object for a name. A
 * handle without listeners or other state is held weakly and recreated on demand, because it takes more memory than a
 * small table, and an application can read an unbounded number of names.
 */
export class HandleCache<T extends Handle> {
  readonly #create: (name: string) => T
  readonly #strongRefs = new Map<string, T>()
  readonly #weakRefs = new Map<string, WeakRef<T>>()
  readonly #finalizer = new FinalizationRegistry<string>((name) => {
    // Check first, because a new handle might have been created for this name since the old one was collected.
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

  /** The handles that are protected from garbage collection because they have listeners or other state. */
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
 * The handles on which `setMaxListeners` was called. They are tracked explicitly, because a handle's limit might equal
 * the default now, but must survive if the default changes later.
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
 * Patches an emitter class so that `onChange` is called whenever an instance's listeners change. Listening for the
 * `newListener` event wouldn't work, because `removeAllListeners()` removes that listener too.
 */
export function patchListenerMethods<T extends Handle>(prototype: T, onChange: (handle: T) => void): void {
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
