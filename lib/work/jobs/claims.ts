import type { PeerPort } from '../../peer/port.js'
import type { Delivery } from '../../queue/engine.js'
import type { JobStorage } from './job-storage.js'
import type { RunningJobLookup } from './running-job-lookup.js'

/** How long peers have to respond to a query, and the maximum delay before they are queried again. */
const queryTimeoutMs = 2_000
/**
 * The delay before retrying a claim. It applies if the job is still running or waiting on this peer, or if this peer
 * hasn't discovered any other peers yet.
 */
const recheckDelayMs = 50
/** If a peer with seeds hasn't discovered any other peer after this long, it assumes that it is alone. */
const discoveryTimeoutMs = 5_000

/**
 * Tracks the jobs that this peer holds (that are running here or waiting for a slot), and its claims on deliveries that
 * might be duplicates.
 *
 * A delivery might be a duplicate if the engine lost contact with an earlier consumer, which could still be running the
 * job. A peer starts such a job only if no live peer holds it. It records its claim before querying the others, so that
 * if two peers query each other, at least one of them sees the other's claim.
 */
export class JobClaims {
  readonly #port: PeerPort
  readonly #store: JobStorage
  readonly #lookups: ReadonlySet<RunningJobLookup>
  /**
   * The tokens of jobs that are running on this peer or waiting for a slot. The set is bounded by the services'
   * `concurrency` options.
   */
  readonly #heldJobTokens = new Set<string>()
  /**
   * The deliveries that this peer has claimed because they might be duplicates, by job token. The services'
   * `concurrency` options limit the size of this map.
   */
  readonly #claimedDeliveries = new Map<string, Delivery>()
  readonly #startedAt: number

  /** @param lookups one lookup for each running dispatcher that the queue was passed to */
  constructor(port: PeerPort, store: JobStorage, lookups: ReadonlySet<RunningJobLookup>) {
    this.#port = port
    this.#store = store
    this.#lookups = lookups
    this.#startedAt = port.clock.now()
  }

  has(token: string): boolean {
    return this.#heldJobTokens.has(token) || this.#claimedDeliveries.has(token)
  }

  hold(token: string): void {
    this.#heldJobTokens.add(token)
  }

  release(token: string): void {
    this.#heldJobTokens.delete(token)
  }

  /** Releases all jobs, so that other peers can start them. */
  clear(): void {
    this.#heldJobTokens.clear()
    this.#claimedDeliveries.clear()
  }

  /**
   * Claims a delivery that might be a duplicate, querying the other peers repeatedly if necessary. Resolves to:
   *
   * - `free` if this peer can start the job.
   * - `over` if the job has already finished or the delivery is outdated.
   * - `closed` if the consumer has closed in the meantime.
   */
  async claim(delivery: Delivery, isClosed: () => boolean): Promise<'free' | 'over' | 'closed'> {
    const { engine } = this.#store
    const { token } = delivery
    for (;;) {
      let waitMs = recheckDelayMs
      if (!this.has(token)) {
        this.#claimedDeliveries.set(token, delivery)
        const isHeld = await this.#isHeldElsewhere(token)
        if (isHeld === false) {
          // Read the outcome only after the peers have responded. A peer stores a job's outcome before it releases the
          // job, so a job that has just finished can't be missed.
          const outcome = await this.#store.withRetry(() => engine.outcome(token))
          if (outcome === undefined) {
            return (await this.#store.withRetry(() => engine.isCurrent(delivery))) ? 'free' : 'over'
          }
          await this.#store.withRetry(() => engine.finish(delivery, outcome))
          return 'over'
        }
        this.unclaim(delivery)
        // Randomize the delay, or two peers would keep claiming the job at the same time.
        if (isHeld === true) waitMs = queryTimeoutMs * this.#port.random.unit()
      }
      if (isClosed()) return 'closed'
      await this.#store.delay(waitMs)
    }
  }

  /** Resolves to whether a job is, or might be, running or waiting for a slot on this peer or another live peer. */
  async isHeldAnywhere(token: string): Promise<boolean> {
    const [lookup] = this.#lookups
    return this.has(token) || (await lookup?.isHeldElsewhere(token, queryTimeoutMs)) === true
  }

  unclaim(delivery: Delivery): void {
    if (this.#claimedDeliveries.get(delivery.token) === delivery) this.#claimedDeliveries.delete(delivery.token)
  }

  /**
   * Resolves to whether another peer holds a job. Resolves to undefined if this peer has just started and hasn't
   * discovered any others yet, because every job would then appear to be free.
   */
  async #isHeldElsewhere(token: string): Promise<boolean | undefined> {
    const [lookup] = this.#lookups
    if (lookup === undefined) return true
    const isHeld = await lookup.isHeldElsewhere(token, queryTimeoutMs)
    const isNew = this.#port.hasSeeds && this.#port.clock.now() - this.#startedAt < discoveryTimeoutMs
    return isNew ? isHeld : (isHeld ?? false)
  }
}
