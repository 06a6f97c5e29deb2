import type { PeerPort } from '../../peer/port.js'
import type { Delivery } from '../../queue/engine.js'
import type { JobStorage } from './job-storage.js'
import type { RunningJobLookup } from './running-job-lookup.js'

/** Time that peers have to answer, and longest pause before they are asked again. */
const queryTimeoutMs = 2_000
/** Pause before this peer checks again whether it still holds the job, or knows other peers by now. */
const recheckMs = 50
/** A peer with seeds that still knows no other peer after this time counts as alone. */
const discoveryTimeoutMs = 5_000

/**
 * The jobs that this peer holds, and its claims to doubtful deliveries.
 *
 * A delivery is doubtful when the engine lost contact with an earlier consumer, which may be alive. A peer may begin
 * such a job only when no live peer holds it. It claims the job before it asks, so that of two peers that ask each
 * other at least one learns of the other.
 */
export class JobClaims {
  readonly #port: PeerPort
  readonly #store: JobStorage
  readonly #lookups: ReadonlySet<RunningJobLookup>
  /** Tokens of jobs that run here or wait for a slot. Bounded by the concurrency of the services. */
  readonly #held = new Set<string>()
  /** Doubtful deliveries by token. Bounded likewise. */
  readonly #claimed = new Map<string, Delivery>()
  readonly #startedAt: number

  /** @param askers one for each dispatcher that was given the queue and has not stopped */
  constructor(port: PeerPort, store: JobStorage, lookups: ReadonlySet<RunningJobLookup>) {
    this.#port = port
    this.#store = store
    this.#lookups = lookups
    this.#startedAt = port.clock.now()
  }

  has(token: string): boolean {
    return this.#held.has(token) || this.#claimed.has(token)
  }

  hold(token: string): void {
    this.#held.add(token)
  }

  release(token: string): void {
    this.#held.delete(token)
  }

  /** Gives up all jobs, so that other peers may begin them. */
  clear(): void {
    this.#held.clear()
    this.#claimed.clear()
  }

  /**
   * Claims a doubtful delivery, which may take several rounds of questions. Resolves to
   *
   * - `free` when this peer may begin the job
   * - `over` when the job is done, or the delivery is outdated
   * - `closed` when the consumer has closed meanwhile
   */
  async claim(delivery: Delivery, isClosed: () => boolean): Promise<'free' | 'over' | 'closed'> {
    const { engine } = this.#store
    const { token } = delivery
    for (;;) {
      let waitMs = recheckMs
      if (!this.has(token)) {
        this.#claimed.set(token, delivery)
        const isHeld = await this.#isHeldElsewhere(token)
        if (isHeld === false) {
          // look for the outcome after the answers: a peer stores it before it gives up the job
          const outcome = await this.#store.withRetry(() => engine.outcome(token))
          if (outcome === undefined) {
            return (await this.#store.withRetry(() => engine.isCurrent(delivery))) ? 'free' : 'over'
          }
          await this.#store.withRetry(() => engine.finish(delivery, outcome))
          return 'over'
        }
        this.unclaim(delivery)
        // a random pause, or two peers would keep claiming at the same time
        if (isHeld === true) waitMs = queryTimeoutMs * this.#port.random.unit()
      }
      if (isClosed()) return 'closed'
      await this.#store.delay(waitMs)
    }
  }

  /** Whether this or another live peer holds a job, or may hold it. */
  async isHeldAnywhere(token: string): Promise<boolean> {
    const [lookup] = this.#lookups
    return this.has(token) || (await lookup?.isHeldElsewhere(token, queryTimeoutMs)) === true
  }

  unclaim(delivery: Delivery): void {
    if (this.#claimed.get(delivery.token) === delivery) this.#claimed.delete(delivery.token)
  }

  /** Undefined while this peer has just started and knows no other, as every job would seem free. */
  async #isHeldElsewhere(token: string): Promise<boolean | undefined> {
    const [lookup] = this.#lookups
    if (lookup === undefined) return true
    const isHeld = await lookup.isHeldElsewhere(token, queryTimeoutMs)
    const isNew = this.#port.hasSeeds && this.#port.clock.now() - this.#startedAt < discoveryTimeoutMs
    return isNew ? isHeld : (isHeld ?? false)
  }
}
