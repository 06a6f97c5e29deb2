import { createDebug } from '../../common/debug.js'
import { createBatchedFunction } from './calls.js'
import { ConnectionSlot, type ConnectionSource } from './connection-slots.js'
import { Database } from './database.js'
import { leaseMs } from './sql/define.js'
import { StatementScheduler } from './statement-scheduler.js'
import { realClock } from './timers.js'

const log = createDebug('telepathine:queue')

export const renewIntervalMs = 1_000
/** Delay before retrying a failed renewal. */
const retryDelayMs = 250
/**
 * How long this process relies on a lease renewal. It is shorter than the lease, so that functions running under a lock
 * have time to finish before another process can acquire it.
 */
export const safeLeaseMs = leaseMs - 2_000
/**
 * How long to wait for a response on the lease connection before probing the server. The probe opens a spare connection
 * to check whether the statement is still running.
 */
const probeAfterMs = 1_000

/**
 * The state that the engine shares with its {@link LeaseKeeper}. Each array has one element in shared memory. A keeper
 * in another thread gets a copy of the other fields when it starts. Times are on the engine's clock.
 */
export interface LeaseState {
  readonly schema: string
  /** The ID of this process in the database. */
  readonly process: string
  readonly peers: Set<string>
  readonly now: number
  /** Counts the periods during which the lease was held without interruption. */
  readonly term: BigInt64Array
  /** The time until which this process relies on its lease. */
  readonly validUntil: BigInt64Array
  /** When the engine last reconciled its jobs with the database. It can't do that while the event loop is blocked. */
  readonly reconciledAt: BigInt64Array
  /** 1 while the spare connection is in use; see `connection-slots.ts`. */
  readonly spare: BigInt64Array
}

/**
 * Owns the lease connection, and does what must continue while the event loop is blocked: it renews the lease, and
 * releases locks. It therefore runs in a worker thread, unless the queue borrows its connections.
 */
export class LeaseKeeper {
  readonly call: Database['call']
  readonly #state: LeaseState
  readonly #slot: ConnectionSlot
  #peers: readonly string[]
  /**
   * How far the engine's clock is ahead of this thread's. A message takes time to arrive, so the estimate is too low,
   * which only makes the lease appear shorter.
   */
  #clockOffsetMs: number
  #pendingRenewal: Promise<unknown> | undefined
  #isClosed = false
  #cancelRenewal: (() => void) | undefined

  constructor(source: ConnectionSource, state: LeaseState) {
    this.#state = state
    this.#peers = [...state.peers]
    this.#clockOffsetMs = state.now - realClock.now()
    this.#slot = new ConnectionSlot(source, state.spare, probeAfterMs)
    // This scheduler never waits for the server, because renewals have their own retries, and because a lease is timed
    // from when its renewal is sent.
    const database = new Database(new StatementScheduler(this.#slot), state.schema)
    this.call = database.call.bind(database)
    // Take over from a failed thread.
    if (Atomics.load(state.term, 0) > 0) this.#scheduleRenewal(0)
  }

  /** Renews the lease, and resolves once the database has stored it. Renewals then continue automatically. */
  renew(peers: readonly string[], engineNow: number): Promise<void> {
    this.#peers = peers
    this.#clockOffsetMs = Math.max(this.#clockOffsetMs, engineNow - realClock.now())
    return this.#renewInBatch()
  }

  /** Releases a held lock. Resolves to false if it was already gone, or if another statement has locked its row. */
  readonly releaseLock = createBatchedFunction(async (ids: number[]) => {
    const released = new Set(await this.call<number>('unlock', { process: this.#state.process, ids }))
    return ids.map((id) => released.has(id))
  })

  /** Stops renewing the lease. Resolves when any in-flight renewal has finished. */
  async close(): Promise<void> {
    this.#isClosed = true
    await this.#pendingRenewal?.catch(() => undefined)
    this.#cancelRenewal?.()
    await this.#slot.close()
  }

  readonly #renewInBatch = createBatchedFunction(async (callers: void[]) => {
    if (!this.#isClosed) await (this.#pendingRenewal = this.#renew())
    return callers
  })

  /**
   * Renews the lease once. This process times the lease from `sentAt`, whereas the database times it from when the
   * statement arrives, which is later. This process therefore always stops relying on the lease before it expires.
   */
  async #renew(): Promise<void> {
    const { process, term, validUntil, reconciledAt } = this.#state
    const sentAt = this.#now
    try {
      const behind = sentAt - Number(Atomics.load(reconciledAt, 0))
      await this.call('renew', { process, peers: this.#peers, behind })
    } catch (error) {
      this.#scheduleRenewal(retryDelayMs)
      throw error
    }
    if (this.#now >= Atomics.load(validUntil, 0)) Atomics.add(term, 0, 1n)
    Atomics.store(validUntil, 0, BigInt(sentAt + safeLeaseMs))
    this.#scheduleRenewal(Math.max(0, sentAt + renewIntervalMs - this.#now))
  }

  get #now(): number {
    return Math.floor(realClock.now() + this.#clockOffsetMs)
  }

  #scheduleRenewal(ms: number): void {
    this.#cancelRenewal?.()
    this.#cancelRenewal = realClock.after(ms, () => void this.#renewInBatch().catch((why: unknown) => log('%O', why)))
  }
}
