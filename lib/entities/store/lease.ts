import { sleep, raceTimeout } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import type { EngineValues } from '../../queue/engine.js'
import { getRetryDelayMs } from '../retry-delay.js'
import { encodeLease, type LeaseValue } from './formats.js'

/** The fraction of a lease's duration that its holder relies on. The rest allows for clock drift. */
const usableLeaseFraction = 0.8
const renewalsPerLease = 5
/**
 * How long a host waits before it takes over the shards of a lease that is gone, if the queue can't prove that the
 * holder has exited. A holder that is still running can therefore rely on one lookup of its lease for almost as long,
 * instead of needing one for every read. Hosts that share a queue must agree on this value.
 */
export const takeoverDelayMs = 25

export interface HostLeaseDeps {
  readonly clock: Clock
  readonly values: EngineValues
  readonly group: string
  /** Whether other hosts may revoke the lease before it expires, while this process is still running. */
  readonly needsConfirmation: boolean
  readonly onError: (error: unknown) => void
}

/**
 * A lease, stored as a value that its holder rewrites periodically. Other hosts revoke it by removing the value; see
 * `other-leases.ts`.
 *
 * The lease is timed on the holder's clock, starting just before the last renewal was sent, so a late response can't
 * extend it. A lease that has ended never becomes valid again, and its ID is never reused.
 */
export class HostLease {
  readonly id: string
  readonly #deps: HostLeaseDeps
  readonly #leaseMs: number
  readonly #getLeaseValue: () => LeaseValue
  readonly #endController = new AbortController()
  /** Until this time, no other host can have taken over, even if it has revoked the lease. */
  #confirmedUntil = -Infinity
  #pendingLookup: Promise<void> | undefined
  #lastConfirmation: Promise<boolean> | undefined
  #revision = 0
  #validUntil = -Infinity
  #cancelTimer: (() => void) | undefined

  constructor(deps: HostLeaseDeps, id: string, value: () => LeaseValue) {
    this.id = id
    this.#deps = deps
    this.#leaseMs = value().leaseMs
    this.#getLeaseValue = value
  }

  isValid(): boolean {
    return this.#deps.clock.now() < this.#validUntil
  }

  /**
   * Checks that no other host has taken over as of now. Returns undefined if that is already known. While the queue is
   * unreachable, it retries until the lease ends.
   */
  confirm(): Promise<boolean> | undefined {
    if (!this.#deps.needsConfirmation) return undefined
    const now = this.#deps.clock.now()
    return now < this.#confirmedUntil ? undefined : (this.#lastConfirmation = this.#confirmAsOf(now))
  }

  /** Resolves once all earlier {@link confirm} calls have their result. */
  async waitForConfirmations(): Promise<void> {
    await this.#lastConfirmation
  }

  /** Writes the lease for the first time. */
  async acquire(): Promise<void> {
    await this.#write()
  }

  /** Renews the lease periodically. Resolves as soon as the lease has ended. */
  keepRenewing(): Promise<void> {
    const { signal } = this.#endController
    void this.#renew()
    return sleep(this.#deps.clock, Infinity, signal)
  }

  /** Waits for an engine operation, but stops waiting if the lease ends first. */
  async waitWhileValid(call: Promise<unknown>): Promise<void> {
    await raceTimeout(this.#deps.clock, Infinity, call, this.#endController.signal)
  }

  end(): void {
    this.#validUntil = -Infinity
    this.#cancelTimer?.()
    this.#endController.abort()
  }

  /**
   * Removes a lease that has ended, which frees all its shards. If this fails, other hosts revoke the lease when it
   * expires.
   */
  async remove(): Promise<void> {
    const { values, group, onError } = this.#deps
    try {
      // Retry, because a concurrent renewal may change the revision.
      for (let found; (found = await values.get(group, this.id)) !== undefined;) {
        if ((await values.replace(group, this.id, found.revision, undefined)) !== undefined) return
      }
    } catch (error) {
      onError(error)
    }
  }

  async #confirmAsOf(at: number): Promise<boolean> {
    while (this.#confirmedUntil <= at && this.isValid())
      await (this.#pendingLookup ??= this.#lookUp(at).finally(() => (this.#pendingLookup = undefined)))
    return at < this.#confirmedUntil
  }

  async #lookUp(neededSince: number): Promise<void> {
    const { clock, values, group, onError } = this.#deps
    const { signal } = this.#endController
    const sentAt = clock.now()
    try {
      if ((await raceTimeout(clock, Infinity, values.get(group, this.id), signal)) === undefined) this.end()
      else this.#confirmedUntil = sentAt + takeoverDelayMs * usableLeaseFraction
    } catch (error) {
      onError(error)
      await sleep(clock, getRetryDelayMs(clock.now() - neededSince), signal)
    }
  }

  async #renew(): Promise<void> {
    const { clock, values, group, onError } = this.#deps
    const intervalMs = this.#leaseMs / renewalsPerLease
    let isOutcomeUnknown = false
    while (this.isValid()) {
      // Renew at multiples of the interval, so that the renewals for all entity types happen together and the engine
      // can commit them in one batch.
      await sleep(
        clock,
        isOutcomeUnknown ? intervalMs / 10 : intervalMs - (clock.now() % intervalMs),
        this.#endController.signal,
      )
      if (!this.isValid()) break
      try {
        if (isOutcomeUnknown) {
          // The last renewal may or may not have been stored, so read the current revision. Only this host rewrites the
          // lease, so it can adopt whichever revision it finds.
          const found = await values.get(group, this.id)
          if (found === undefined) break
          this.#revision = found.revision
        }
        isOutcomeUnknown = !(await this.#write())
      } catch (error) {
        isOutcomeUnknown = true
        onError(error)
      }
    }
    this.end()
  }

  async #write(): Promise<boolean> {
    const { clock, values, group } = this.#deps
    const isFirst = this.#revision === 0
    const validUntil = clock.now() + this.#leaseMs * usableLeaseFraction
    const revision = await values.replace(group, this.id, this.#revision, encodeLease(this.#getLeaseValue()))
    if (revision === undefined || this.#endController.signal.aborted || !(isFirst || this.isValid())) return false
    this.#revision = revision
    this.#validUntil = validUntil
    this.#cancelTimer?.()
    this.#cancelTimer = clock.after(Math.max(0, validUntil - clock.now()), () => this.end())
    return true
  }
}
