import eventemitter2 from 'eventemitter2'
import type { event, EventEmitter2, eventNS, ListenerFn, OnOptions } from 'eventemitter2'
import { toError } from '../../common/thrown.js'
import { createDebug } from '../../common/debug.js'
import { isThenable } from '../../common/arguments.js'
import { warnUnheard } from '../../common/warnings.js'

const log = createDebug('telepathine:peer')

/** Typed by name, because the type of the default import depends on the compiler's `moduleResolution`. */
const Base: typeof EventEmitter2 = eventemitter2.EventEmitter2

/** The functions of an {@link Emitter} that call its listeners, for the parts of its owner. */
export interface Announcer {
  announce(name: string, ...values: readonly unknown[]): boolean
  announceIn(family: string, name: string, ...values: readonly unknown[]): boolean
  call(handler: (...values: never[]) => unknown, name: string, values: readonly unknown[]): void
  report(cause: unknown): void
  isHeard(name: string): boolean
  isWanted(family: string, name?: string): boolean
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
  /** The names with listeners, computed on demand; undefined after any change. */
  #interest: Interest | undefined

  constructor() {
    super({ wildcard: true, delimiter: ':' })
  }

  /** @internal The functions below, for other objects. */
  protected get announcer(): Announcer {
    return {
      announce: (name, ...values) => this.announce(name, ...values),
      announceIn: (family, name, ...values) => this.announceIn(family, name, ...values),
      call: (handler, name, values) => this.call(handler, name, values),
      report: (cause) => this.report(cause),
      isHeard: (name) => this.isHeard(name),
      isWanted: (family, name) => this.isWanted(family, name),
    }
  }

  /** Whether `family:name`, or any name in the family, may have a listener. May be true without one. */
  protected isWanted(family: string, name?: string): boolean {
    const { families, all } = (this.#interest ??= this.#survey())
    const names = families.get(family)
    return all || (names !== undefined && (name === undefined || names === 'patterns' || names.has(name)))
  }

  /** Whether a name of one segment has a listener. */
  protected isHeard(name: string): boolean {
    return this.#listening(name).length > 0 || this.listenersAny().length > 0
  }

  /** Calls the listeners of a name of one segment. Returns whether there were any. */
  protected announce(name: string, ...values: readonly unknown[]): boolean {
    return this.#tell(this.#listening(name), name, values)
  }

  /** Calls the listeners of `family:name`, with any characters in the name. */
  protected announceIn(family: string, name: string, ...values: readonly unknown[]): boolean {
    if (!this.isWanted(family, name)) return false
    const segments = name.split(':').map((segment) => (isWildcard(segment) ? `${mark}${segment}` : segment))
    return this.#tell(this.listeners([family, ...segments]), `${family}:${name}`, values)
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
    if (!this.announce('error', error)) warnUnheard(error)
  }

  #reportFrom(name: string, error: unknown): void {
    if (name === 'error') warnUnheard(toError(error))
    else this.report(error)
  }

  #tell(listeners: readonly ListenerFn[], name: string, values: readonly unknown[]): boolean {
    const any = [...this.listenersAny()]
    for (const listener of any) this.call(listener, name, [name, ...values])
    for (const listener of listeners) this.call(listener, name, values)
    return any.length + listeners.length > 0
  }

  #listening(name: string): readonly ListenerFn[] {
    const { listeners } = (this.#interest ??= this.#survey())
    let found = listeners.get(name)
    if (!found) listeners.set(name, (found = this.listeners([name])))
    return found
  }

  #survey(): Interest {
    const families = new Map<string, Set<string> | 'patterns'>()
    for (const name of this.eventNames(true)) {
      const [family = '', ...rest] = (Array.isArray(name) ? name : [name]).map(String)
      const names = families.get(family) ?? new Set<string>()
      if (names === 'patterns' || rest.some(isWildcard)) families.set(family, 'patterns')
      else families.set(family, names.add(rest.map(unmarked).join(':')))
    }
    const all = this.listenersAny().length > 0 || [...families.keys()].some(isWildcard)
    return { families, all, listeners: new Map() }
  }

  /** @internal `on`, `once`, `many`, `waitFor` and the prepending methods all call this. */
  _on(name: event | eventNS, listener: ListenerFn, prepend: boolean, options?: boolean | OnOptions): unknown {
    this.#interest = undefined
    return inner._on.call(this, safe(name), listener, prepend, options)
  }

  /** @internal As above, for `onAny` and `prependAny`. */
  _onAny(listener: ListenerFn, prepend: boolean): unknown {
    this.#interest = undefined
    return inner._onAny.call(this, listener, prepend)
  }

  /** Emits an event as EventEmitter2 does: a `*` in the name matches any segment. */
  override emit(name: event | eventNS, ...values: unknown[]): boolean {
    return super.emit(safe(name), ...values)
  }

  /** Removes a listener. */
  override off(name: event | eventNS, listener: ListenerFn): this {
    this.#interest = undefined
    return super.off(safe(name), listener)
  }

  /** The same as `off`. */
  override removeListener(name: event | eventNS, listener: ListenerFn): this {
    return this.off(name, listener)
  }

  /** Removes a listener of `onAny`. */
  override offAny(listener: ListenerFn): this {
    this.#interest = undefined
    return super.offAny(listener)
  }

  /** Removes all listeners, or those of one event. Handlers of `hear`, `know` and `believe` stay. */
  override removeAllListeners(name?: event | eventNS): this {
    this.#interest = undefined
    return name === undefined ? super.removeAllListeners() : super.removeAllListeners(safe(name))
  }

  /** The listeners of an event, including those with wildcards. */
  override listeners(name?: event | eventNS): ListenerFn[] {
    return super.listeners(name === undefined ? undefined : safe(name))
  }
}

interface Interest {
  /**
   * First segments of all names and patterns with listeners, each with the rests of its names, or the mark for
   * patterns.
   */
  readonly families: ReadonlyMap<string, ReadonlySet<string> | 'patterns'>
  /** Some listener is for everything, or for a pattern that begins with a wildcard. */
  readonly all: boolean
  /** Cache of the listeners of one-segment names. Bounded: only this library's own names are looked up. */
  readonly listeners: Map<string, readonly ListenerFn[]>
}

/** Methods that EventEmitter2's types lack. */
const inner = eventemitter2.EventEmitter2.prototype as unknown as Pick<Emitter, '_on' | '_onAny'>

/** Marks a segment that EventEmitter2 would misread. */
const mark = '\0'

function isWildcard(segment: string): boolean {
  return segment === '*' || segment === '**'
}

/** The segment without the mark. */
function unmarked(segment: string): string {
  const rest = segment.slice(mark.length)
  return segment.startsWith(mark) && isTreacherous(rest) ? rest : segment
}

function isTreacherous(segment: unknown): segment is string {
  return typeof segment === 'string' && (segment === '_listeners' || segment in Object.prototype)
}

function safe(name: event | eventNS): event | eventNS {
  if (typeof name === 'symbol') return name
  const segments = typeof name === 'string' ? name.split(':') : name
  if (!segments.some(isTreacherous)) return name
  return segments.map((segment) => (isTreacherous(segment) ? `${mark}${segment}` : segment))
}
