import { type Deferred, deferred } from '../../common/async/wait.js'
import { systemClock } from '../../common/time/clock.js'
import type { EngineLock, LockRequest } from '../engine.js'
import { getFailureInfo, markUnsent } from '../failures.js'
import { takeFirst } from './calls.js'
import type { ProcessLease } from './lease.js'
import { reconcileIntervalMs, type BatchParticipant, type BatchRunner } from './batch-runner.js'
import { type Hex, type BatchArguments, type BatchEvents, toHex } from './wire.js'

/** The shortest pause between the tries of a waiter. */
const minPollMs = 10
/**
 * Most requests that a step tries, and most that it ends. Each grant rewrites one counter, which gets slower with each
 * rewrite in a statement.
 */
const maxRequestsPerBatch = 200

interface LockWaiter {
  readonly id: number
  readonly name: Hex
  readonly request: LockRequest
  /** Resolves to the token; to undefined if the wait has ended. */
  readonly granted: Deferred<number | undefined>
  /** Whether the database has answered a try. */
  hasAttempted: boolean
  readonly startedAt: number
  cancelTimer?: () => void
}

/** The waiters of this process for one lock. */
interface LockQueue {
  /** Oldest first. */
  readonly waiters: Set<LockWaiter>
  /** The turn of the request that was first in the database, when this process last saw it. */
  headTicket?: number | undefined
  /** When this process last saw the lock pass on, on the monotonic clock. */
  lastHandoffAt: number
}

/**
 * The locks of this process. Requests wait in line in the database, and the first one takes the lock in a step of its
 * own process. A lock lasts as long as the lease of that process.
 */
export class PgLocks implements BatchParticipant {
  readonly #runner: BatchRunner
  readonly #lease: ProcessLease
  readonly #maxReconciled: number
  /** The waiting requests, by id. */
  readonly #waiters = new Map<number, LockWaiter>()
  readonly #queues = new Map<Hex, LockQueue>()
  readonly #pendingAttempts = new Set<LockWaiter>()
  /** The held locks, by request id. A lost lock stays, without its callback, until it is released. */
  readonly #held = new Map<number, LockRequest['lost'] | undefined>()
  /** Requests to remove, by id. Each promise resolves after one try: a look removes all that this process forgot. */
  readonly #pendingRemovals = new Map<number, Deferred<void>>()
  #sentRemovals: readonly Deferred<void>[] = []
  /** Why the last step has failed. */
  #lastError: unknown
  #lastId = 0
  /** The lowest id that the next look compares. */
  #reconcileFromId = 0

  /** @param comparedMax most requests that a look compares */
  constructor(runner: BatchRunner, lease: ProcessLease, maxReconciled: number) {
    this.#maxReconciled = maxReconciled
    this.#runner = runner
    this.#lease = lease
  }

  get isDue(): boolean {
    return this.#pendingAttempts.size > 0 || this.#pendingRemovals.size > 0
  }

  async lock(request: LockRequest): Promise<EngineLock | undefined> {
    const name = toHex(request.name)
    const id = ++this.#lastId
    const waiter: LockWaiter = {
      id,
      name,
      request,
      granted: deferred(),
      hasAttempted: false,
      startedAt: systemClock.now(),
    }
    const giveUp = (): void => void (waiter.hasAttempted && this.#giveUp(waiter))
    this.#waiters.set(id, waiter)
    const queue = this.#queues.get(name) ?? { waiters: new Set(), lastHandoffAt: -Infinity }
    this.#queues.set(name, queue)
    queue.waiters.add(waiter)
    this.#pendingAttempts.add(waiter)
    this.#runner.request()
    request.signal.addEventListener('abort', giveUp)
    const token = await waiter.granted.promise.finally(() => request.signal.removeEventListener('abort', giveUp))
    return token === undefined ? undefined : { token, release: () => this.#release(id, name) }
  }

  /** A lock may be free. */
  wake(name: Hex): void {
    const [first] = this.#queues.get(name)?.waiters ?? []
    if (first === undefined) return
    this.#pendingAttempts.add(first)
    this.#runner.request()
  }

  reportAllLost(why: string): void {
    for (const id of this.#held.keys()) this.#reportLost(id, why)
  }

  /** Rejects all waits, and forgets all locks. */
  close(error: Error): void {
    for (const waiter of this.#waiters.values()) if (this.#removeWaiter(waiter)) waiter.granted.reject(error)
    this.reportAllLost(error.message)
    this.#held.clear()
  }

  contribute(args: BatchArguments, isReconciliation: boolean): (events: BatchEvents) => void {
    if (isReconciliation)
      for (const { waiters } of this.#queues.values()) this.#pendingAttempts.add(takeFirst(waiters, 1)[0] as LockWaiter)
    const tried = takeFirst(this.#pendingAttempts, maxRequestsPerBatch).sort((one, other) => one.id - other.id)
    const ended = takeFirst(this.#pendingRemovals, maxRequestsPerBatch)
    for (const waiter of tried) this.#pendingAttempts.delete(waiter)
    for (const [id] of ended) this.#pendingRemovals.delete(id)
    this.#sentRemovals = ended.map(([, removed]) => removed)
    args.ended_locks = ended.map(([id]) => id)
    if (isReconciliation) {
      const inLine = [...this.#waiters.values()].flatMap(({ id, hasAttempted }) => (hasAttempted ? id : []))
      const known = [...this.#held.keys(), ...inLine, ...this.#pendingRemovals.keys()]
      const next = known.filter((id) => id >= this.#reconcileFromId).sort((one, other) => one - other)
      args.known_locks = next.slice(0, this.#maxReconciled)
      args.locks_from = this.#reconcileFromId
      args.locks_below = next[this.#maxReconciled]
      this.#reconcileFromId = args.locks_below ?? 0
    }
    const { term } = this.#lease
    const tries = tried.map(({ id, name, request }) => ({ id, name, is_once: request.signal.aborted }))
    if (tries.length > 0) args.tried_locks = tries
    return ({ granted = [], unknown = [], behind = [] }) => {
      this.#lastError = undefined
      for (const [id] of unknown) this.#reportLost(id, "the lock's lease has expired")
      // If the lease was in doubt during the step, a granted lock may already belong to another process.
      const uncertain = new Set(term !== undefined && term === this.#lease.term ? [] : granted.map(([id]) => id))
      if (uncertain.size > 0) this.#tryAfterRenewal(uncertain)
      else for (const [id, token] of granted) this.#grant(id, token)
      const places = new Map(behind.map(([id, ...place]) => [id, place]))
      for (const waiter of tried) {
        if (this.#waiters.has(waiter.id) && !uncertain.has(waiter.id)) this.#keepWaiting(waiter, places.get(waiter.id))
      }
      for (const { resolve } of this.#sentRemovals) resolve()
    }
  }

  /**
   * A request that is in line keeps waiting, as the database may come back in time. Any other counts as not sent,
   * because the next look removes it from the database.
   */
  onBatchFailed(error: unknown): void {
    this.#lastError = markUnsent(error)
    const { isTransient } = getFailureInfo(error)
    // The next look wakes the requests in line. The others line up again in the order of their calls.
    this.#pendingAttempts.clear()
    for (const waiter of this.#waiters.values()) {
      if (waiter.hasAttempted) continue
      if (isTransient) this.#pendingAttempts.add(waiter)
      else if (this.#removeWaiter(waiter)) waiter.granted.reject(this.#lastError)
    }
    for (const { resolve } of [...this.#sentRemovals, ...this.#pendingRemovals.values()]) resolve()
    this.#pendingRemovals.clear()
  }

  #grant(id: number, token: number): void {
    const waiter = this.#waiters.get(id)
    if (waiter === undefined) return
    this.#removeWaiter(waiter)
    this.#held.set(id, waiter.request.lost)
    waiter.granted.resolve(token)
  }

  #tryAfterRenewal(ids: ReadonlySet<number>): void {
    const waiters = (): LockWaiter[] => [...ids].flatMap((id) => this.#waiters.get(id) ?? [])
    this.#lease.renew().then(
      () => {
        for (const waiter of waiters()) this.#pendingAttempts.add(waiter)
        this.#runner.request()
      },
      (error: unknown) => {
        for (const waiter of waiters())
          if (!waiter.hasAttempted && this.#removeWaiter(waiter)) waiter.granted.reject(markUnsent(error))
      },
    )
  }

  /**
   * Processes without a cluster get no notices, so a waiter polls. It pauses for a quarter of the time since the lock
   * last passed on, for each request ahead of it. It never pauses for more than a quarter of its own wait.
   *
   * @param place unknown after the first try, behind a holder of this process, and with functions before version 4
   */
  #keepWaiting(waiter: LockWaiter, place: readonly [headTicket: number, ahead: number] | undefined): void {
    waiter.hasAttempted = true
    if (waiter.request.signal.aborted) return this.#giveUp(waiter)
    const [queue, now] = [this.#queues.get(waiter.name) as LockQueue, systemClock.now()]
    const [headTicket, ahead] = place ?? [queue.headTicket, 1]
    if (queue.headTicket !== undefined && queue.headTicket !== headTicket) queue.lastHandoffAt = now
    queue.headTicket = headTicket
    const delaySince = (moment: number): number => Math.max(minPollMs, (now - moment) / 4)
    const ms = Math.min(ahead * delaySince(queue.lastHandoffAt), delaySince(waiter.startedAt))
    waiter.cancelTimer?.()
    if (ms < reconcileIntervalMs) waiter.cancelTimer = systemClock.after(ms, () => this.wake(waiter.name))
  }

  #giveUp(waiter: LockWaiter): void {
    if (!this.#removeWaiter(waiter)) return
    const { id, granted } = waiter
    if (this.#lastError !== undefined) return granted.reject(this.#lastError)
    void this.#remove(id)
    granted.resolve(undefined)
  }

  async #release(id: number, name: Hex): Promise<void> {
    if (!this.#held.delete(id)) return
    const queue = this.#queues.get(name)
    if (queue !== undefined) queue.lastHandoffAt = systemClock.now()
    await this.#remove(id)
  }

  #remove(id: number): Promise<void> {
    const removed = deferred()
    this.#pendingRemovals.set(id, removed)
    this.#runner.request()
    return removed.promise
  }

  #reportLost(id: number, why: string): void {
    const lost = this.#held.get(id)
    if (lost === undefined) return
    this.#held.set(id, undefined)
    lost(why)
  }

  /** Returns whether it was waiting. */
  #removeWaiter(waiter: LockWaiter): boolean {
    const queue = this.#queues.get(waiter.name)
    waiter.cancelTimer?.()
    this.#waiters.delete(waiter.id)
    this.#pendingAttempts.delete(waiter)
    if (queue?.waiters.delete(waiter) !== true) return false
    if (queue.waiters.size === 0) this.#queues.delete(waiter.name)
    return true
  }
}
