import { type Deferred, deferred } from '../../common/async/wait.js'
import { systemClock } from '../../common/time/clock.js'
import type { EngineLock, LockRequest } from '../engine.js'
import { factsOf, unsent } from '../failures.js'
import { firstOf } from './calls.js'
import type { Lease } from './lease.js'
import { lookMs, type StepPart, type Steps } from './steps.js'
import { type Hex, type StepArguments, type StepEvents, toHex } from './wire.js'

/** The shortest pause between the tries of a waiter. */
const tryAgainMsMin = 10
/**
 * Most requests that a step tries, and most that it ends. Each grant rewrites one counter, which gets slower with each
 * rewrite in a statement.
 */
const requestsMax = 200

interface Waiter {
  readonly id: number
  readonly name: Hex
  readonly request: LockRequest
  /** Resolves to the token; to undefined if the wait has ended. */
  readonly granted: Deferred<number | undefined>
  /** Whether the database has answered a try. */
  isTried: boolean
  readonly beganAt: number
  cancelTimer?: () => void
}

/** The waiters of this process for one lock. */
interface LockLine {
  /** Oldest first. */
  readonly waiters: Set<Waiter>
  /** The turn of the request that was first in the database, when this process last saw it. */
  headTurn?: number | undefined
  /** When this process last saw the lock pass on, on the monotonic clock. */
  movedAt: number
}

/**
 * The locks of this process. Requests wait in line in the database, and the first one takes the lock in a step of its
 * own process. A lock lasts as long as the lease of that process.
 */
export class Locks implements StepPart {
  readonly #steps: Steps
  readonly #lease: Lease
  readonly #comparedMax: number
  /** The waiting requests, by id. */
  readonly #waiters = new Map<number, Waiter>()
  readonly #lines = new Map<Hex, LockLine>()
  readonly #toTry = new Set<Waiter>()
  /** The held locks, by request id. A lost lock stays, without its callback, until it is released. */
  readonly #held = new Map<number, LockRequest['lost'] | undefined>()
  /** Requests to remove, by id. Each promise resolves after one try: a look removes all that this process forgot. */
  readonly #ended = new Map<number, Deferred<void>>()
  #sentEnded: readonly Deferred<void>[] = []
  /** Why the last step has failed. */
  #failure: unknown
  #ids = 0
  /** The lowest id that the next look compares. */
  #comparedFrom = 0

  /** @param comparedMax most requests that a look compares */
  constructor(steps: Steps, lease: Lease, comparedMax: number) {
    this.#comparedMax = comparedMax
    this.#steps = steps
    this.#lease = lease
  }

  get isDue(): boolean {
    return this.#toTry.size > 0 || this.#ended.size > 0
  }

  async lock(request: LockRequest): Promise<EngineLock | undefined> {
    const name = toHex(request.name)
    const id = ++this.#ids
    const waiter: Waiter = { id, name, request, granted: deferred(), isTried: false, beganAt: systemClock.now() }
    const giveUp = (): void => void (waiter.isTried && this.#giveUp(waiter))
    this.#waiters.set(id, waiter)
    const line = this.#lines.get(name) ?? { waiters: new Set(), movedAt: -Infinity }
    this.#lines.set(name, line)
    line.waiters.add(waiter)
    this.#toTry.add(waiter)
    this.#steps.request()
    request.signal.addEventListener('abort', giveUp)
    const token = await waiter.granted.promise.finally(() => request.signal.removeEventListener('abort', giveUp))
    return token === undefined ? undefined : { token, release: () => this.#end(id, name) }
  }

  /** A lock may be free. */
  wake(name: Hex): void {
    const [first] = this.#lines.get(name)?.waiters ?? []
    if (first === undefined) return
    this.#toTry.add(first)
    this.#steps.request()
  }

  loseAll(why: string): void {
    for (const id of this.#held.keys()) this.#lose(id, why)
  }

  /** Rejects all waits, and forgets all locks. */
  close(error: Error): void {
    for (const waiter of this.#waiters.values()) if (this.#leaveLine(waiter)) waiter.granted.reject(error)
    this.loseAll(error.message)
    this.#held.clear()
  }

  contribute(args: StepArguments, isLook: boolean): (events: StepEvents) => void {
    if (isLook) for (const { waiters } of this.#lines.values()) this.#toTry.add(firstOf(waiters, 1)[0] as Waiter)
    const tried = firstOf(this.#toTry, requestsMax).sort((one, other) => one.id - other.id)
    const ended = firstOf(this.#ended, requestsMax)
    for (const waiter of tried) this.#toTry.delete(waiter)
    for (const [id] of ended) this.#ended.delete(id)
    this.#sentEnded = ended.map(([, removed]) => removed)
    args.ended_locks = ended.map(([id]) => id)
    if (isLook) {
      const inLine = [...this.#waiters.values()].flatMap(({ id, isTried }) => (isTried ? id : []))
      const known = [...this.#held.keys(), ...inLine, ...this.#ended.keys()]
      const next = known.filter((id) => id >= this.#comparedFrom).sort((one, other) => one - other)
      args.known_locks = next.slice(0, this.#comparedMax)
      args.locks_from = this.#comparedFrom
      args.locks_below = next[this.#comparedMax]
      this.#comparedFrom = args.locks_below ?? 0
    }
    const { term } = this.#lease
    const tries = tried.map(({ id, name, request }) => ({ id, name, is_once: request.signal.aborted }))
    if (tries.length > 0) args.tried_locks = tries
    return ({ granted = [], unknown = [], behind = [] }) => {
      this.#failure = undefined
      for (const [id] of unknown) this.#lose(id, "the lock's lease has expired")
      // If the lease was in doubt during the step, a granted lock may already belong to another process.
      const doubted = new Set(term !== undefined && term === this.#lease.term ? [] : granted.map(([id]) => id))
      if (doubted.size > 0) this.#tryAfterRenewal(doubted)
      else for (const [id, token] of granted) this.#grant(id, token)
      const places = new Map(behind.map(([id, ...place]) => [id, place]))
      for (const waiter of tried) {
        if (this.#waiters.has(waiter.id) && !doubted.has(waiter.id)) this.#keepWaiting(waiter, places.get(waiter.id))
      }
      for (const { resolve } of this.#sentEnded) resolve()
    }
  }

  /**
   * A request that is in line keeps waiting, as the database may come back in time. Any other counts as not sent,
   * because the next look removes it from the database.
   */
  failed(error: unknown): void {
    this.#failure = unsent(error)
    const { isTransient } = factsOf(error)
    // The next look wakes the requests in line. The others line up again in the order of their calls.
    this.#toTry.clear()
    for (const waiter of this.#waiters.values()) {
      if (waiter.isTried) continue
      if (isTransient) this.#toTry.add(waiter)
      else if (this.#leaveLine(waiter)) waiter.granted.reject(this.#failure)
    }
    for (const { resolve } of [...this.#sentEnded, ...this.#ended.values()]) resolve()
    this.#ended.clear()
  }

  #grant(id: number, token: number): void {
    const waiter = this.#waiters.get(id)
    if (waiter === undefined) return
    this.#leaveLine(waiter)
    this.#held.set(id, waiter.request.lost)
    waiter.granted.resolve(token)
  }

  #tryAfterRenewal(ids: ReadonlySet<number>): void {
    const waiters = (): Waiter[] => [...ids].flatMap((id) => this.#waiters.get(id) ?? [])
    this.#lease.renew().then(
      () => {
        for (const waiter of waiters()) this.#toTry.add(waiter)
        this.#steps.request()
      },
      (error: unknown) => {
        for (const waiter of waiters())
          if (!waiter.isTried && this.#leaveLine(waiter)) waiter.granted.reject(unsent(error))
      },
    )
  }

  /**
   * Processes without a cluster get no notices, so a waiter polls. It pauses for a quarter of the time since the lock
   * last passed on, for each request ahead of it. It never pauses for more than a quarter of its own wait.
   *
   * @param place unknown after the first try, behind a holder of this process, and with functions before version 4
   */
  #keepWaiting(waiter: Waiter, place: readonly [headTurn: number, ahead: number] | undefined): void {
    waiter.isTried = true
    if (waiter.request.signal.aborted) return this.#giveUp(waiter)
    const [line, now] = [this.#lines.get(waiter.name) as LockLine, systemClock.now()]
    const [headTurn, ahead] = place ?? [line.headTurn, 1]
    if (line.headTurn !== undefined && line.headTurn !== headTurn) line.movedAt = now
    line.headTurn = headTurn
    const pauseSince = (moment: number): number => Math.max(tryAgainMsMin, (now - moment) / 4)
    const ms = Math.min(ahead * pauseSince(line.movedAt), pauseSince(waiter.beganAt))
    waiter.cancelTimer?.()
    if (ms < lookMs) waiter.cancelTimer = systemClock.after(ms, () => this.wake(waiter.name))
  }

  #giveUp(waiter: Waiter): void {
    if (!this.#leaveLine(waiter)) return
    const { id, granted } = waiter
    if (this.#failure !== undefined) return granted.reject(this.#failure)
    void this.#remove(id)
    granted.resolve(undefined)
  }

  async #end(id: number, name: Hex): Promise<void> {
    if (!this.#held.delete(id)) return
    const line = this.#lines.get(name)
    if (line !== undefined) line.movedAt = systemClock.now()
    await this.#remove(id)
  }

  #remove(id: number): Promise<void> {
    const removed = deferred()
    this.#ended.set(id, removed)
    this.#steps.request()
    return removed.promise
  }

  #lose(id: number, why: string): void {
    const lost = this.#held.get(id)
    if (lost === undefined) return
    this.#held.set(id, undefined)
    lost(why)
  }

  /** Returns whether it was waiting. */
  #leaveLine(waiter: Waiter): boolean {
    const line = this.#lines.get(waiter.name)
    waiter.cancelTimer?.()
    this.#waiters.delete(waiter.id)
    this.#toTry.delete(waiter)
    if (line?.waiters.delete(waiter) !== true) return false
    if (line.waiters.size === 0) this.#lines.delete(waiter.name)
    return true
  }
}
