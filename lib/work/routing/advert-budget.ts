/** The average rate of load advertisements for the whole cluster. Each one costs every peer two messages. */
const advertisementsPerMs = 5 / 1_000
/** The number of advertisements that may exceed the rate before any are held back. */
const advertisementBurst = 12
/** The maximum priority that a change in load can add to an advertisement. One unit equals one second of age. */
const maxChangePriority = 64
/**
 * The average interval between calls that probe their workers because advertisements are being held back. Each such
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
 * long-delayed updates go first. While updates are held back, callers have stale load information, so some calls probe
 * their two candidate workers first.
 */
export class AdvertisementBudget {
  readonly #peerCount: () => number
  /** The time at which all advertisements so far will have been paid off at the allowed rate. */
  #debtFreeAt = -Infinity
  #probeDebtFreeAt = -Infinity

  constructor(peerCount: () => number) {
    this.#peerCount = peerCount
  }

  /** Records a load advertisement that was sent or received. */
  recordAdvertisement(now: number): void {
    // Cap the debt, because workers on older releases ignore the budget and could otherwise silence all other workers.
    const maxDebt = advertisementBurst + maxChangePriority + this.#peerCount() / 4
    this.#debtFreeAt = Math.min(
      Math.max(this.#debtFreeAt, now) + 1 / advertisementsPerMs,
      now + maxDebt / advertisementsPerMs,
    )
  }

  /** Whether a worker may advertise its update now. */
  allows({ inflight, previousInflight, ageMs, statusChange }: LoadUpdate, now: number): boolean {
    // Random variation alone changes a load by about its square root, so normalize the change by that.
    const change = (inflight - previousInflight) ** 2 / (1 + Math.min(inflight, previousInflight))
    return ageMs / 1_000 + Math.min(maxChangePriority, 4 * change + statusChange ** 2 / 2) >= this.#getDebt(now)
  }

  /**
   * Whether the next call should probe its candidates. It should if advertisements are being held back and few calls
   * have probed recently.
   */
  shouldProbe(now: number): boolean {
    return this.#getDebt(now) > 1 && this.#probeDebtFreeAt - now <= probeBurst * probeIntervalMs
  }

  recordProbe(now: number): void {
    this.#probeDebtFreeAt = Math.max(this.#probeDebtFreeAt, now) + probeIntervalMs
  }

  #getDebt(now: number): number {
    return (this.#debtFreeAt - now) * advertisementsPerMs - advertisementBurst
  }
}
