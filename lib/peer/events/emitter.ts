import eventemitter2 from 'eventemitter2'
import type {
  event,
  EventAndListener,
  EventEmitter2,
  eventNS,
  Listener,
  ListenerFn,
  OnOptions,
  WaitForFilter,
  WaitForOptions,
} from 'eventemitter2'
import { toError } from '../../common/thrown.js'
import { createDebug } from '../../common/debug.js'
import { isThenable } from '../../common/arguments.js'
import { type Reporter, warnUnheard } from '../../common/warnings.js'
import { ListenerTree, literalSegments, safe } from './listener-tree.js'

const log = createDebug('telepathine:peer')

/** Typed by name, because the type of the default import depends on the compiler's `moduleResolution`. */
const Base: typeof EventEmitter2 = eventemitter2.EventEmitter2

/** The protected methods of an {@link Emitter}, for the parts of its owner. */
export interface Announcer {
  readonly announce: Emitter['announce']
  readonly announceIn: Emitter['announceIn']
  readonly call: Emitter['call']
  readonly report: Emitter['report']
  /** @internal */
  readonly reportTo: Emitter['reportTo']
  readonly isHeard: Emitter['isHeard']
  readonly isWanted: Emitter['isWanted']
}

/**
 * EventEmitter2 with wildcards, made safe for names that other peers choose:
 *
 * - If a handler throws or its promise rejects, the other handlers still run. The error goes to `error`.
 * - Segments such as `__proto__`, `constructor` or `_listeners` are ordinary names. EventEmitter2 keeps listeners in
 * plain objects and would write into `Object.prototype`.
 * - A `*` in an announced name is an ordinary character. In EventEmitter2's `emit` it would reach every listener.
 * - Announcing a name without listeners costs next to nothing.
 */
export class Emitter extends Base {
  /** Inside a handler: the name of the event. */
  declare event: string
  readonly #tree = new ListenerTree(this)
  /** Cache of the listeners of one-segment names. Bounded: only this library's own names are looked up. */
  readonly #cached = new Map<string, readonly ListenerFn[]>()
  #reporter: Reporter | undefined

  constructor() {
    super({ wildcard: true, delimiter: ':' })
  }

  /** @internal This object, with the methods below made public. */
  protected get announcer(): Announcer {
    return this as unknown as Announcer
  }

  /** @internal Sets the reporter of errors without a listener. */
  protected reportTo(reporter: Reporter): void {
    this.#reporter = reporter
  }

  /** Whether `family:name`, or any name in the family, may have a listener. May be true without one. */
  protected isWanted(family: string, name?: string): boolean {
    return this.listenersAny().length > 0 || this.#tree.mayMatch(family, name)
  }

  /** Whether a name of one segment has a listener. */
  protected isHeard(name: string): boolean {
    return this.#listening(name).length > 0 || this.listenersAny().length > 0
  }

  /** Calls the listeners of a name of one segment. Returns whether there were any. */
  protected announce(name: string, ...values: readonly unknown[]): boolean {
    return this.#callAll(this.#listening(name), name, values)
  }

  /** Calls the listeners of `family:name`, with any characters in the name. */
  protected announceIn(family: string, name: string, ...values: readonly unknown[]): boolean {
    if (!this.isWanted(family, name)) return false
    return this.#callAll(this.listeners([family, ...literalSegments(name)]), `${family}:${name}`, values)
  }

  /** Calls a handler, and reports its error. */
  protected call(handler: (...values: never[]) => unknown, name: string, values: readonly unknown[]): void {
    this.event = name
    try {
      const result = handler.apply(this, values as never[])
      if (isThenable(result)) result.then(undefined, (error: unknown) => this.#reportFrom(name, error))
    } catch (error) {
      this.#reportFrom(name, error)
    }
  }

  /** Passes an error to the listeners of `error`. Without any it becomes a process warning. */
  protected report(cause: unknown): void {
    const error = toError(cause)
    log('error: %O', error)
    if (!this.announce('error', error)) warnUnheard(error, this.#reporter)
  }

  #reportFrom(name: string, error: unknown): void {
    if (name === 'error') warnUnheard(toError(error), this.#reporter)
    else this.report(error)
  }

  #callAll(listeners: readonly ListenerFn[], name: string, values: readonly unknown[]): boolean {
    const any = [...this.listenersAny()]
    for (const listener of any) this.call(listener, name, [name, ...values])
    for (const listener of listeners) this.call(listener, name, values)
    return any.length + listeners.length > 0
  }

  #listening(name: string): readonly ListenerFn[] {
    let found = this.#cached.get(name)
    if (!found) this.#cached.set(name, (found = this.listeners([name])))
    return found
  }

  /** Counts and defers calls itself: EventEmitter2 never removes a deferred `once`, and skips some deferred calls. */
  #add(
    way: 'on' | 'prependListener',
    name: event | eventNS,
    times: number,
    listener: ListenerFn,
    options: boolean | OnOptions | undefined,
  ): this | Listener {
    this.#cached.clear()
    // EventEmitter2 reads `false` as `async`
    const given = options === true ? { promisify: true } : options === false ? { async: true } : (options ?? {})
    const isDeferred = given.async || given.nextTick || given.promisify
    const isPlain = times === Infinity && !isDeferred
    if (isPlain || typeof listener !== 'function') return super[way](safe(name), listener, options)
    const call = isDeferred ? this.#deferred(listener, given) : listener
    let left = times
    const counted = (...values: unknown[]): unknown => {
      if (--left === 0) this.off(name, counted)
      return call.apply(this, values)
    }
    // `off` finds a wrapper by this property
    Object.assign(counted, { _origin: listener })
    return super[way](safe(name), counted, isDeferred ? { objectify: given.objectify ?? false } : options)
  }

  #deferred(listener: ListenerFn, options: OnOptions): (...values: unknown[]) => unknown {
    const { nextTick, promisify = listener.constructor.name === 'AsyncFunction' } = options
    const later = (act: () => void): void => void (nextTick ? process.nextTick(act) : setImmediate(act))
    return (...values) => {
      const name = this.event
      if (!promisify) return later(() => this.call(listener, name, values))
      return new Promise<void>(later).then(() => {
        this.event = name
        return listener.apply(this, values)
      })
    }
  }

  // EventEmitter2 has no public hook that can change a name, so each method that adds a listener is overridden.

  /** Adds a listener. */
  override on(name: event | eventNS, listener: ListenerFn, options?: boolean | OnOptions): this | Listener {
    return this.#add('on', name, Infinity, listener, options)
  }

  /** The same as `on`. */
  override addListener(name: event | eventNS, listener: ListenerFn, options?: boolean | OnOptions): this | Listener {
    return this.#add('on', name, Infinity, listener, options)
  }

  /** Adds a listener before the others. */
  override prependListener(
    name: event | eventNS,
    listener: ListenerFn,
    options?: boolean | OnOptions,
  ): this | Listener {
    return this.#add('prependListener', name, Infinity, listener, options)
  }

  /** Adds a listener for the next time only. */
  override once(name: event | eventNS, listener: ListenerFn, options?: true | OnOptions): this | Listener {
    return this.#add('on', name, 1, listener, options)
  }

  /** As `once`, before the other listeners. */
  override prependOnceListener(
    name: event | eventNS,
    listener: ListenerFn,
    options?: boolean | OnOptions,
  ): this | Listener {
    return this.#add('prependListener', name, 1, listener, options)
  }

  /** Adds a listener for a number of times. */
  override many(
    name: event | eventNS,
    times: number,
    listener: ListenerFn,
    options?: boolean | OnOptions,
  ): this | Listener {
    return this.#add('on', name, times, listener, options)
  }

  /** As `many`, before the other listeners. */
  override prependMany(
    name: event | eventNS,
    times: number,
    listener: ListenerFn,
    options?: boolean | OnOptions,
  ): this | Listener {
    return this.#add('prependListener', name, times, listener, options)
  }

  /** Resolves with the arguments of the next event of that name. */
  override waitFor(
    name: event | eventNS,
    options?: number | WaitForFilter | WaitForOptions,
  ): ReturnType<EventEmitter2['waitFor']> {
    this.#cached.clear()
    return super.waitFor(safe(name), options as WaitForOptions)
  }

  /** Adds a listener for all events. It receives the name first. */
  override onAny(listener: EventAndListener): this {
    this.#cached.clear()
    return super.onAny(listener)
  }

  /** As `onAny`, before the other listeners. */
  override prependAny(listener: EventAndListener): this {
    this.#cached.clear()
    return super.prependAny(listener)
  }

  /** Emits an event as EventEmitter2 does: a `*` in the name matches any segment. */
  override emit(name: event | eventNS, ...values: unknown[]): boolean {
    return super.emit(safe(name), ...values)
  }

  /** Removes a listener. */
  override off(name: event | eventNS, listener: ListenerFn): this {
    this.#cached.clear()
    this.#tree.remove(name, (path) => super.off(path, listener))
    return this
  }

  /** The same as `off`. */
  override removeListener(name: event | eventNS, listener: ListenerFn): this {
    return this.off(name, listener)
  }

  /** Removes a listener of `onAny`. */
  override offAny(listener: ListenerFn): this {
    this.#cached.clear()
    return super.offAny(listener)
  }

  /** Removes all listeners, or those of one event. Handlers of `hear`, `know` and `believe` stay. */
  override removeAllListeners(name?: event | eventNS): this {
    this.#cached.clear()
    if (name === undefined) return super.removeAllListeners()
    this.#tree.remove(name, (path) => super.removeAllListeners(path))
    return this
  }

  /** The names and patterns with listeners. Each is a list of segments with `nsAsArray`, or if it has a symbol. */
  override eventNames(nsAsArray?: boolean): (event | eventNS)[] {
    const isText = (path: event[]): boolean => !nsAsArray && path.every((segment) => typeof segment === 'string')
    return this.#tree.names().map((path) => (isText(path) ? path.join(':') : path))
  }

  /** The listeners of an event, including those with wildcards. */
  override listeners(name?: event | eventNS): ListenerFn[] {
    return super.listeners(name === undefined ? undefined : safe(name))
  }
}
