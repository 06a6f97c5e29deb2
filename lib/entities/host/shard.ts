import { afterLong } from '../../common/time/clock.js'
import { deferred, type Deferred } from '../../common/async/wait.js'
import type { Call } from '../../work/types.js'
import { checkKey } from '../options.js'
import type { Ownership } from '../store/store.js'
import { Turn } from '../turn.js'
import { moved, refused } from '../wire.js'
import { Instance, type Invocation } from './instance.js'
import { Listeners } from './listeners.js'
import type { Home, HostParts } from './parts.js'
import { noResult, type Outcome } from './replies.js'

/** Kept entities of one shard that open at a time. */
const openingsMax = 4

/** A shard that this host owns: its open entities and their listeners. */
export class Shard implements Home {
  readonly host: HostParts
  readonly ownership: Ownership
  readonly listeners: Listeners
  /** Whether entities that are kept open may be closed. */
  mayLackKept = true
  readonly #instances = new Map<string, Instance>()
  readonly #onKeptClosed: () => void
  #closed: Deferred<void> | undefined
  readonly #cancelTimers: (() => void)[] = []

  constructor(host: HostParts, ownership: Ownership, onKeptClosed: () => void) {
    this.host = host
    this.ownership = ownership
    this.listeners = new Listeners(host.counts)
    this.#onKeptClosed = onKeptClosed
  }

  get isClosing(): boolean {
    return this.#closed !== undefined
  }

  /**
   * Whether it takes a call. While it closes, one of its methods may wait for a call that needs another of its
   * entities. So it takes the calls of methods until none of its own methods waits for a call.
   */
  isOpen(isNested = false): boolean {
    if (!this.ownership.isValid()) return false
    if (!this.isClosing) return true
    return isNested && [...this.#instances.values()].some(({ running }) => (running?.nestedCalls?.size ?? 0) > 0)
  }

  /** Resolves when the stream ends. An earlier owner is fenced first, as its changes would reach no listener here. */
  async listen(key: string, call: Call): Promise<void> {
    const isFenced = this.isOpen() && (await this.ownership.fence(key).catch(() => false))
    if (isFenced && this.isOpen() && !call.signal.aborted) await this.listeners.add(key, call)
  }

  call(key: string, invocation: Invocation): Outcome | Promise<Outcome> {
    const { turn } = invocation
    if (turn.isAborted || (this.isClosing && !this.isOpen(turn.chain.length > 0))) return moved
    let instance = this.#instances.get(key)
    if (instance === undefined) {
      const { counts, settings, definition } = this.host
      if (counts.open >= settings.openMax) {
        const remedy = 'lower idleMS, add hosts, or raise it'
        return refused(
          'ERR_OVERLOAD',
          `maxOpen is ${settings.openMax}, and so many of ${definition.name} are open: ${remedy}`,
        )
      }
      this.#instances.set(checkKey(key), (instance = new Instance(this, key)))
      counts.open++
    }
    const outcome = instance.call(invocation)
    return outcome instanceof Promise
      ? outcome.then((late) => (late === undefined ? this.call(key, invocation) : late))
      : outcome
  }

  /** Opens the entities that are kept open. Never rejects. */
  async openKept(): Promise<void> {
    this.mayLackKept = false
    const open = async (key: string): Promise<void> => {
      await new Promise<void>((resolve) => this.host.pacer.add(resolve))
      const act = async (): Promise<void> => {
        if (this.#instances.get(key)?.isKept === false) await this.ownership.unlist(key).catch(() => undefined)
      }
      const outcome = await this.call(key, { turn: new Turn(), act, args: [], bytes: 0, report: this.host.report })
      if (outcome !== noResult) this.mayLackKept = true
    }
    try {
      const keys = (await this.ownership.keptKeys()).filter((key) => this.#instances.get(key)?.isKept !== true)
      const openAll = async (): Promise<void> => {
        for (let key; !this.isClosing && (key = keys.pop()) !== undefined;) await open(key)
      }
      await Promise.all(Array.from({ length: openingsMax }, openAll))
    } catch {
      this.mayLackKept = true
    }
  }

  /** Whether a call has an entity. */
  get isBusy(): boolean {
    for (const instance of this.#instances.values()) if (instance.hasCall) return true
    return false
  }

  /** Gives up the methods that run. Hooks and writes go on. */
  abortMethods(): void {
    for (const instance of this.#instances.values()) if (instance.running?.isCall === true) this.#abandon(instance)
  }

  #abandon(instance: Instance): void {
    if (instance.running !== undefined) this.host.aborted()
    instance.abandon()
  }

  /** Closes all entities, and gives up those that still run after `graceMs`. Resolves when they have closed. */
  close(graceMs: number): Promise<void> {
    if (this.#closed === undefined) {
      this.#closed = deferred()
      this.#forEach((instance) => void instance.close())
    }
    const abandon = (): void => this.#forEach((instance) => this.#abandon(instance))
    if (this.#instances.size === 0) this.#finish()
    else this.#cancelTimers.push(afterLong(this.host.clock, graceMs, abandon))
    return this.#closed.promise
  }

  /** The ownership has ended. The peer's timers may have ended too, if `isAtOnce`. */
  lose(graceMs: number, isAtOnce = false): Promise<void> {
    this.listeners.endAll()
    if (!isAtOnce) this.#forEach((instance) => void instance.lose())
    const closed = this.close(graceMs)
    if (isAtOnce) for (const instance of this.#instances.values()) this.#abandon(instance)
    return closed
  }

  /** The stored state of a key has changed from outside. */
  reload(key: string): void {
    this.mayLackKept = true
    this.interrupt(key)
    void this.#instances.get(key)?.lose()
  }

  publish(key: string, event: Uint8Array): void {
    this.listeners.publish(key, event)
  }

  interrupt(key: string): void {
    this.listeners.end(key)
  }

  closed(key: string, isKept: boolean, wasOpen: boolean): void {
    this.#instances.delete(key)
    this.host.counts.open--
    if (this.isClosing) {
      if (this.#instances.size === 0) this.#finish()
    } else if (isKept) {
      this.mayLackKept = true
      // one that cannot open is tried at the next regular look
      if (wasOpen) this.#onKeptClosed()
    }
  }

  #finish(): void {
    for (const cancel of this.#cancelTimers.splice(0)) cancel()
    this.listeners.endAll()
    this.#closed?.resolve()
  }

  #forEach(act: (instance: Instance) => void): void {
    this.host.pacer.addEach(this.#instances.values(), act)
  }
}
