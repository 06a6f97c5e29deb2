import { createDebug } from '../../common/debug.js'
import { systemClock } from '../../common/time/clock.js'
import { batched } from './calls.js'
import type { Database } from './database.js'
import { newProcessId } from './holders.js'
import { leaseMs } from './sql/define.js'

const log = createDebug('telepathine:queue')

const renewIntervalMs = 1_000
/** Pause after a failed renewal. */
const retryDelayMs = 250
/** This process gives up its locks before its lease ends, so that their functions have some time to end. */
const safeLeaseMs = leaseMs - 2_000

/** The lease of this process, with the names of its peers. Renewals have a lane that carries no other work. */
export class ProcessLease {
  /** The id of this process in the database. */
  readonly process = newProcessId()
  readonly peers = new Set<string>()
  readonly #database: Database
  readonly #onExpiring: () => void
  #term = 0
  /** Until when this process relies on its lease, on the monotonic clock. */
  #validUntil = -Infinity
  #renewing: Promise<unknown> | undefined
  #isClosed = false
  #cancelRenewal: (() => void) | undefined
  #cancelExpiryTimer: (() => void) | undefined

  /** @param endangered called when the lease ends soon */
  constructor(database: Database, onExpiring: () => void) {
    this.#database = database
    this.#onExpiring = onExpiring
  }

  /**
   * Numbers the unbroken periods of the lease: equal numbers at two moments prove that the lease lasted between them.
   * Undefined while the lease is in doubt.
   */
  get term(): number | undefined {
    return systemClock.now() < this.#validUntil ? this.#term : undefined
  }

  /** Resolves when the database has the lease and all peers. Renewals then go on by themselves. */
  readonly renew = batched(async (callers: void[]) => {
    if (!this.#isClosed) await (this.#renewing = this.#renew())
    return callers
  })

  /** Resolves when the last renewal has ended. */
  async close(): Promise<void> {
    this.#isClosed = true
    await this.#renewing?.catch(() => undefined)
    this.#cancelRenewal?.()
    this.#cancelExpiryTimer?.()
  }

  /** The database counts the lease from a later moment than `sentAt`, so this process gives up first. */
  async #renew(): Promise<void> {
    const sentAt = systemClock.now()
    try {
      await this.#database.call('renew', { process: this.process, peers: [...this.peers] })
    } catch (error) {
      this.#scheduleRenewal(retryDelayMs)
      throw error
    }
    this.#cancelExpiryTimer?.()
    // After a stall of this process, the lease may have lapsed before its timer could report that.
    if (this.term === undefined) {
      this.#term++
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
