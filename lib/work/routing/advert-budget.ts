/** Load adverts of the whole cluster in a second, on average. Each costs every peer two messages. */
const advertsPerMs = 5 / 1_000
/** This many adverts may exceed the rate before any advert is held back. */
const advertBurst = 12
/** A change of the load raises an advert's priority by at most as much as this many seconds of age. */
const maxChangePriority = 64
/** Mean time between two calls that probe their workers for lack of adverts. Each costs four messages. */
const probeIntervalMs = 600
const probeBurst = 3

/** What a worker has to advertise. */
export interface LoadUpdate {
  /** The worker's number of calls now, and in its last advert. */
  readonly inflight: number
  readonly previousInflight: number
  /** Time since the worker's last advert. */
  readonly ageMs: number
  /** The largest change of the worker's status since its last advert; see `server/status-change-detector.ts`. */
  readonly statusChange: number
}

/**
 * Keeps the load adverts of a cluster to a fixed rate. Every advert reaches every peer, so without a limit the traffic
 * would grow with the square of the cluster.
 *
 * All peers hear the same adverts, and so count the same **debt**: the adverts beyond the rate. A worker advertises
 * when its news is worth more than the debt, so large changes and old adverts go first. Meanwhile the loads that
 * callers know are older, and some calls ask their two candidates first.
 */
export class AdvertBudget {
  readonly #peerCount: () => number
  /** When the debt of all adverts so far reaches zero. */
  #debtFreeAt = -Infinity
  #probeDebtFreeAt = -Infinity

  constructor(peerCount: () => number) {
    this.#peerCount = peerCount
  }

  /** A load advert was sent or heard. */
  count(now: number): void {
    // Workers of earlier releases keep to no budget. Without a bound they would silence the others.
    const maxDebt = advertBurst + maxChangePriority + this.#peerCount() / 4
    this.#debtFreeAt = Math.min(Math.max(this.#debtFreeAt, now) + 1 / advertsPerMs, now + maxDebt / advertsPerMs)
  }

  /** Whether a worker may advertise its news. */
  allows({ inflight, previousInflight, ageMs, statusChange }: LoadUpdate, now: number): boolean {
    // Chance alone moves a load by about its square root.
    const change = (inflight - previousInflight) ** 2 / (1 + Math.min(inflight, previousInflight))
    return ageMs / 1_000 + Math.min(maxChangePriority, 4 * change + statusChange ** 2 / 2) >= this.#debt(now)
  }

  /** Whether the next call may probe its candidates: adverts are held back, and few calls have done so. */
  wantsProbe(now: number): boolean {
    return this.#debt(now) > 1 && this.#probeDebtFreeAt - now <= probeBurst * probeIntervalMs
  }

  countProbe(now: number): void {
    this.#probeDebtFreeAt = Math.max(this.#probeDebtFreeAt, now) + probeIntervalMs
  }

  #debt(now: number): number {
    return (this.#debtFreeAt - now) * advertsPerMs - advertBurst
  }
}
