/**
 * The allowed average rate of load advertisements for the whole cluster. Each advertisement costs every peer two
 * messages.
 */
const advertisementsPerMs = 5 / 1_000
/** The number of advertisements that can exceed the rate limit before throttling starts. */
const advertisementBurst = 12
/**
 * The maximum priority that an advertisement gains from a change in the worker's load. It also gains one point of
 * priority for each second since the worker's last advertisement.
 */
const maxChangePriority = 64
/**
 * The average interval between calls that probe workers for their load while advertisements are throttled. Each such
 * call costs four messages.
 */
const probeIntervalMs = 600
const probeBurst = 3

/** A load update that a worker wants to advertise. */
export interface LoadUpdate {
  /**
   * `inflight` is the worker's current number of calls, and `previousInflight` is the number in its last advertisement.
   */
  readonly inflight: number
  readonly previousInflight: number
  /** The time since the worker's last advertisement. */
  readonly ageMs: number
  /** The largest change in the worker's status since its last advertisement; see `server/status-change-detector.ts`. */
  readonly statusChange: number
}

/**
 * Limits a cluster's load advertisements to a fixed rate. Every advertisement reaches every peer, so without a limit,
 * traffic would grow quadratically with the cluster size.
 *
 * All peers receive the same advertisements, so they all compute the same **debt**: the number of advertisements in
 * excess of the rate. A worker advertises only if the priority of its update is at least the debt, so large changes and
 * long-delayed updates go first. While updates are throttled, callers have stale load information, so some calls first
 * ask their two candidate workers for their load.
 */
export class AdvertisementBudget {
  readonly #peerCount: () => number
  /**
   * When the advertisements sent so far will no longer count against the rate limit, as in a leaky bucket that has
   * drained.
   */
  #advertBucketEmptyAt = -Infinity
  #probeBucketEmptyAt = -Infinity

  constructor(peerCount: () => number) {
    this.#peerCount = peerCount
  }

  /** Records a load advertisement that was sent or received. */
  recordAdvertisement(now: number): void {
    // Cap the debt (the advertisements in excess of the rate). Many workers that start together exceed the budget, and
    // could otherwise keep all workers from advertising long afterward.
    const maxDebt = advertisementBurst + maxChangePriority + this.#peerCount() / 4
    this.#advertBucketEmptyAt = Math.min(
      Math.max(this.#advertBucketEmptyAt, now) + 1 / advertisementsPerMs,
      now + maxDebt / advertisementsPerMs,
    )
  }

  /** Whether a worker is allowed to advertise its update now. */
  allows({ inflight, previousInflight, ageMs, statusChange }: LoadUpdate, now: number): boolean {
    // A load of n calls fluctuates randomly by about the square root of n, so measure the change relative to that
    // noise.
    const change = (inflight - previousInflight) ** 2 / (1 + Math.min(inflight, previousInflight))
    return ageMs / 1_000 + Math.min(maxChangePriority, 4 * change + statusChange ** 2 / 2) >= this.#getDebt(now)
  }

  /**
   * Whether the next call should probe its candidate workers for their current load. This is the case while load
   * advertisements are throttled, and therefore stale, unless probes have reached their own rate limit.
   */
  shouldProbe(now: number): boolean {
    return this.#getDebt(now) > 1 && this.#probeBucketEmptyAt - now <= probeBurst * probeIntervalMs
  }

  recordProbe(now: number): void {
    this.#probeBucketEmptyAt = Math.max(this.#probeBucketEmptyAt, now) + probeIntervalMs
  }

  #getDebt(now: number): number {
    return (this.#advertBucketEmptyAt - now) * advertisementsPerMs - advertisementBurst
  }
}
