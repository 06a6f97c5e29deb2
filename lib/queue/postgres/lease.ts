import { createDebug } from '../../common/debug.js'
import { systemClock } from '../../common/time/clock.js'
import { createBatchedFunction } from './calls.js'
import type { Database } from './database.js'
import { newProcessId } from './holders.js'
import { leaseMs } from './sql/define.js'

const log = createDebug('telepathine:queue')

const renewIntervalMs = 1_000
/** Delay before retrying a failed renewal. */
const retryDelayMs = 250
/**
 * How long this process relies on a lease renewal. It is shorter than the lease, so that functions running under a lock
 * have time to finish before another process can acquire it.
 */
const safeLeaseMs = leaseMs - 2_000

/**
 * Maintains this process's lease, which also lists the names of its peers. Renewals use a separate connection, so that
 * other work can't delay them.
 */
export class ProcessLease {
  /** The ID of this process in the database. */
  readonly process = newProcessId()
  readonly peers = new Set<string>()
  readonly #database: Database
  readonly #onExpiring: () => void
  #currentTerm = 0
  /** The time until which this process relies on its lease, on the monotonic clock. */
  #validUntil = -Infinity
  #pendingRenewal: Promise<unknown> | undefined
  #isClosed = false
  #cancelRenewal: (() => void) | undefined
  #cancelExpiryTimer: (() => void) | undefined

  /** @param onExpiring called when the lease is about to expire */
  constructor(database: Database, onExpiring: () => void) {
    this.#database = database
    this.#onExpiring = onExpiring
  }

  /**
   * An ID for the current period during which the lease has been held without interruption. If two reads return the
   * same ID, the lease was held the whole time between them. Undefined while the lease may have expired.
   */
  get term(): number | undefined {
    return systemClock.now() < this.#validUntil ? this.#currentTerm : undefined
  }

  /**
   * Renews the lease, and resolves once the database has stored it with all peer names. Renewals then continue
   * automatically.
   */
  readonly renew = createBatchedFunction(async (callers: void[]) => {
    if (!this.#isClosed) await (this.#pendingRenewal = this.#renew())
    return callers
  })

  /** Stops renewing the lease. Resolves when any in-flight renewal has finished. */
  async close(): Promise<void> {
    this.#isClosed = true
    await this.#pendingRenewal?.catch(() => undefined)
    this.#cancelRenewal?.()
    this.#cancelExpiryTimer?.()
  }

  /**
   * Renews the lease once. This process times the lease from `sentAt`, whereas the database times it from when the
   * statement arrives, which is later. This process therefore always stops relying on the lease before it expires.
   */
  async #renew(): Promise<void> {
    const sentAt = systemClock.now()
    try {
      await this.#database.call('renew', { process: this.process, peers: [...this.peers] })
    } catch (error) {
      this.#scheduleRenewal(retryDelayMs)
      throw error
    }
    this.#cancelExpiryTimer?.()
    // If this process stalled, the lease may have expired before the timer could report it.
    if (this.term === undefined) {
      this.#currentTerm++
      this.#onExpiring()
    }
    const now = systemClock.now()
    this.#validUntil = sentAt + safeLeaseMs
    this.#cancelExpiryTimer = systemClock.after(Math.max(0, this.#validUntil - now), this.#onExpiring)
    this.#scheduleRenewal(Math.max(0, sentAt + renewIntervalMs - now))
  }

  #scheduleRenewal(ms: number): void {
    this.#cancelRenewal?.()
    this.#cancelRenewal = systemClock.after(ms, () => void this.renew().catch((error: unknown) => log('%O', error)))
  }
}
