/**
 * The phi accrual failure detector (Hayashibara, Défago, Yared, Katayama: "The phi accrual failure detector", SRDS
 * 2004).
 *
 * It does not decide whether a peer is dead. It measures how unlikely the current silence is, and the caller chooses a
 * threshold. Heartbeat intervals are assumed to be normally distributed, with the mean and deviation of a sliding
 * window. Phi is -log10 of the probability that a heartbeat comes later than now. If the model holds, a threshold of 1
 * is wrong once in ten times, and 8 once in a hundred million.
 */

/** Options of a {@link PhiAccrualDetector}. All times are in milliseconds. */
export interface PhiAccrualOptions {
  /** Assumed interval until there are samples. Default 1,000. */
  readonly firstIntervalMs?: number | undefined
  /**
   * Lower bound for the standard deviation, so that small delays of regular heartbeats raise no alarm. Default a
   * quarter of `firstIntervalMs`.
   */
  readonly minDeviationMs?: number | undefined
  /**
   * Silence beyond the usual interval that raises no suspicion, for example because of a lost heartbeat or garbage
   * collection. Default 0.
   */
  readonly acceptablePauseMs?: number | undefined
  /**
   * Longer intervals count as this, so that one long outage does not hide the next. Default twice `firstIntervalMs`,
   * plus `acceptablePauseMs`.
   */
  readonly maxIntervalMs?: number | undefined
  /** Number of intervals in the sliding window. Default 100. */
  readonly windowSize?: number | undefined
}

/**
 * Measures how unlikely a peer's silence is. It reads no clock: each call takes the time, in milliseconds of any
 * monotonic clock.
 *
 * ```ts
 * const detector = new PhiAccrualDetector({ firstIntervalMs: 500 })
 * detector.heartbeat(now)
 * if (detector.phi(later) > 8) suspect()
 * ```
 */
export class PhiAccrualDetector {
  /** Time of the latest heartbeat; NaN: there was none. */
  #last = NaN
  /** When the interval began that is being measured, and the heartbeats since then. */
  #began = NaN
  #count = 0
  #next = 0
  readonly #intervals: number[] = []
  readonly #windowSize: number
  readonly #maxIntervalMs: number
  readonly #minDeviationMs: number
  readonly #acceptablePauseMs: number
  readonly #firstIntervalMs: number

  constructor(options: PhiAccrualOptions = {}) {
    this.#firstIntervalMs = options.firstIntervalMs ?? 1_000
    this.#minDeviationMs = options.minDeviationMs ?? this.#firstIntervalMs / 4
    this.#acceptablePauseMs = options.acceptablePauseMs ?? 0
    this.#maxIntervalMs = options.maxIntervalMs ?? this.#firstIntervalMs * 2 + this.#acceptablePauseMs
    this.#windowSize = options.windowSize ?? 100
  }

  /** Time of the latest heartbeat; undefined before the first. */
  get lastHeartbeat(): number | undefined {
    return Number.isNaN(this.#last) ? undefined : this.#last
  }

  /** Starts to wait for a heartbeat, as if one had arrived at `now`. Counts no interval. */
  expect(now: number): void {
    this.#last = now
    this.#began = now
    this.#count = 0
  }

  /**
   * Records a heartbeat.
   *
   * @param count number of heartbeats since the last call, if this observer does not receive all
   * @param countMin number of heartbeats that are measured together. If only every second one is sent to this observer,
   * it learns some of the others from other messages, at irregular times.
   */
  heartbeat(now: number, count = 1, countMin = 1): void {
    this.#last = now
    this.#count += count
    if (this.#count < countMin) return
    if (now > this.#began) {
      this.#intervals[this.#next] = Math.min((now - this.#began) / this.#count, this.#maxIntervalMs)
      this.#next = (this.#next + 1) % this.#windowSize
    }
    this.#began = now
    this.#count = 0
  }

  /** Shortens the current silence by `ms`, because the observer itself was stalled and could not receive anything. */
  forgive(ms: number, now: number): void {
    this.#last = Math.min(now, this.#last + ms)
    this.#began = Math.min(now, this.#began + ms)
  }

  /** Suspicion level at `now`. It is 0 before the first heartbeat, and grows without bound during a silence. */
  phi(now: number): number {
    if (Number.isNaN(this.#last)) return 0
    const { mean, deviation } = this.#distribution()
    return phiOfNormal((now - this.#last - mean - this.#acceptablePauseMs) / deviation)
  }

  /** When phi will reach `threshold` without a further heartbeat. */
  deadline(threshold: number): number {
    if (Number.isNaN(this.#last)) return Infinity
    const { mean, deviation } = this.#distribution()
    return this.#last + mean + this.#acceptablePauseMs + deviation * normalOfPhi(threshold)
  }

  /** `firstIntervalMs` counts as two samples, so that one early heartbeat changes little. */
  #distribution(): { mean: number; deviation: number } {
    const prior = 2
    let sum = this.#firstIntervalMs * prior
    let squares = this.#firstIntervalMs * this.#firstIntervalMs * prior
    for (const interval of this.#intervals) {
      sum += interval
      squares += interval * interval
    }
    const count = this.#intervals.length + prior
    const mean = sum / count
    const variance = Math.max(0, squares / count - mean * mean)
    return { mean, deviation: Math.max(this.#minDeviationMs, Math.sqrt(variance)) }
  }
}

/**
 * -log10 of the upper tail of the normal distribution at `z` deviations. It takes the logarithm of a Chebyshev fit of
 * erfc (Numerical Recipes, 6.2: relative error below 1.2e-7) before the exponential. So it neither underflows nor
 * cancels for large `z`.
 */
export function phiOfNormal(z: number): number {
  const x = Math.abs(z) / Math.SQRT2
  const t = 1 / (1 + x / 2)
  let poly = 0.17087277
  for (const c of erfcCoefficients) poly = poly * t + c
  const logErfc = Math.log(t) - x * x + poly
  if (z >= 0) return (Math.LN2 - logErfc) / Math.LN10
  return -Math.log1p(-Math.exp(logErfc) / 2) / Math.LN10
}

const erfcCoefficients = [
  -0.82215223, 1.48851587, -1.13520398, 0.27886807, -0.18628806, 0.09678418, 0.37409196, 1.00002368, -1.26551223,
]

let lastPhi = NaN
let lastNormal = NaN

/** Inverse of {@link phiOfNormal}, by bisection. The latest result is cached, because thresholds rarely differ. */
function normalOfPhi(phi: number): number {
  if (phi === lastPhi) return lastNormal
  let low = -10
  let high = 10
  while (phiOfNormal(high) < phi) high *= 2
  for (let i = 0; i < 60; i++) {
    const middle = (low + high) / 2
    if (phiOfNormal(middle) < phi) low = middle
    else high = middle
  }
  lastPhi = phi
  lastNormal = (low + high) / 2
  return lastNormal
}
