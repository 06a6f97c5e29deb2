/** Load adverts of the whole cluster in a second, on average. Each costs every peer two messages. */
const advertsPerMs = 5 / 1_000
/** This many adverts may exceed the rate before any advert is held back. */
const burst = 12
/** A change of the load raises an advert's priority by at most as much as this many seconds of age. */
const changeWorthMax = 64
/** Mean time between two calls that probe their workers for lack of adverts. Each costs four messages. */
const probeEveryMs = 600
const probeBurst = 3

/** What a worker has to advertise. */
export interface News {
  /** The worker's number of calls now, and in its last advert. */
  readonly inflight: number
  readonly former: number
  /** Time since the worker's last advert. */
  readonly ageMs: number
  /** The largest change of the worker's status since its last advert; see `server/surprise.ts`. */
  readonly surprise: number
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
  #paidAt = -Infinity
  #probesPaidAt = -Infinity

  constructor(peerCount: () => number) {
    this.#peerCount = peerCount
  }

  /** A load advert was sent or heard. */
  count(now: number): void {
    // Workers of earlier releases keep to no budget. Without a bound they would silence the others.
    const debtMax = burst + changeWorthMax + this.#peerCount() / 4
    this.#paidAt = Math.min(Math.max(this.#paidAt, now) + 1 / advertsPerMs, now + debtMax / advertsPerMs)
  }

  /** Whether a worker may advertise its news. */
  allows({ inflight, former, ageMs, surprise }: News, now: number): boolean {
    // Chance alone moves a load by about its square root.
    const change = (inflight - former) ** 2 / (1 + Math.min(inflight, former))
    return ageMs / 1_000 + Math.min(changeWorthMax, 4 * change + surprise ** 2 / 2) >= this.#debt(now)
  }

  /** Whether the next call may probe its candidates: adverts are held back, and few calls have done so. */
  wantsProbe(now: number): boolean {
    return this.#debt(now) > 1 && this.#probesPaidAt - now <= probeBurst * probeEveryMs
  }

  countProbe(now: number): void {
    this.#probesPaidAt = Math.max(this.#probesPaidAt, now) + probeEveryMs
  }

  #debt(now: number): number {
    return (this.#paidAt - now) * advertsPerMs - burst
  }
}
