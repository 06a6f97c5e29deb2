/**
 * The phi accrual failure detector (Hayashibara, Défago, Yared, Katayama: "The phi accrual failure detector", SRDS
 * 2004).
 *
 * Rather than deciding whether a peer is dead, it measures how unlikely the current silence is, and the caller chooses
 * a threshold. Heartbeat intervals are assumed to be normally distributed, with the mean and deviation of a sliding
 * window. Phi is -log10 of the probability that the next heartbeat arrives later than now. If the model holds, a
 * threshold of 1 gives one false positive in ten, and a threshold of 8 gives one in a hundred million.
 */

/** Options for {@link PhiAccrualDetector}. All durations are in milliseconds. */
export interface PhiAccrualOptions {
  /** The heartbeat interval to assume until samples are available, in milliseconds. Default: 1,000. */
  readonly firstIntervalMs?: number | undefined
  /**
   * The minimum standard deviation, in milliseconds. It prevents small delays from causing false positives when
   * heartbeats are very regular. Default: a quarter of `firstIntervalMs`.
   */
  readonly minDeviationMs?: number | undefined
  /**
   * How late a heartbeat can be without raising suspicion, in milliseconds. Use it to allow for lost heartbeats or
   * garbage collection pauses. Default: 0.
   */
  readonly acceptablePauseMs?: number | undefined
  /**
   * The cap on recorded intervals, in milliseconds, so that one long outage doesn't mask the next. Default: twice
   * `firstIntervalMs`, plus `acceptablePauseMs`.
   */
  readonly maxIntervalMs?: number | undefined
  /** The number of intervals in the sliding window. Default: 100. */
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
export class BasePhiDetector {
  /** The time of the latest heartbeat, or NaN if there hasn't been one. */
  #lastHeartbeatAt = NaN
  /** When the current sample started, and the number of heartbeats since then. */
  #sampleStartedAt = NaN
  #heartbeatsInSample = 0
  #nextSampleIndex = 0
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

  /** The time of the latest heartbeat, or `undefined` if there hasn't been one. */
  get lastHeartbeat(): number | undefined {
    return Number.isNaN(this.#lastHeartbeatAt) ? undefined : this.#lastHeartbeatAt
  }

  /** Starts waiting for a heartbeat as if one had arrived at `now`, without recording an interval. */
  expect(now: number): void {
    this.#lastHeartbeatAt = now
    this.#sampleStartedAt = now
    this.#heartbeatsInSample = 0
  }

  /**
   * Records a heartbeat.
   *
   * @param count The number of heartbeats since the last call, for observers that don't receive all of them.
   * @param countMin The minimum number of heartbeats to average into one sample. This helps if the observer is sent
   *   only every other heartbeat, and learns about some of the rest from other messages at irregular times.
   */
  heartbeat(now: number, count = 1, countMin = 1): void {
    this.#lastHeartbeatAt = now
    this.#heartbeatsInSample += count
    if (this.#heartbeatsInSample < countMin) return
    if (now > this.#sampleStartedAt) {
      this.#intervals[this.#nextSampleIndex] = Math.min(
        (now - this.#sampleStartedAt) / this.#heartbeatsInSample,
        this.#maxIntervalMs,
      )
      this.#nextSampleIndex = (this.#nextSampleIndex + 1) % this.#windowSize
    }
    this.#sampleStartedAt = now
    this.#heartbeatsInSample = 0
  }

  /**
   * Subtracts `ms` milliseconds from the time since the last heartbeat. Call this if the observer itself was stalled
   * and couldn't receive anything.
   */
  forgive(ms: number, now: number): void {
    this.#lastHeartbeatAt = Math.min(now, this.#lastHeartbeatAt + ms)
    this.#sampleStartedAt = Math.min(now, this.#sampleStartedAt + ms)
  }

  /**
   * Returns the suspicion level at `now`. It is 0 before the first heartbeat, and grows without bound if heartbeats
   * stop.
   */
  phi(now: number): number {
    if (Number.isNaN(this.#lastHeartbeatAt)) return 0
    const { mean, deviation } = this.#distribution()
    return zScoreToPhi((now - this.#lastHeartbeatAt - mean - this.#acceptablePauseMs) / deviation)
  }

  /** Returns the time at which phi will reach `threshold` if no more heartbeats arrive. */
  deadline(threshold: number): number {
    if (Number.isNaN(this.#lastHeartbeatAt)) return Infinity
    const { mean, deviation } = this.#distribution()
    return this.#lastHeartbeatAt + mean + this.#acceptablePauseMs + deviation * phiToZScore(threshold)
  }

  /**
   * Returns the mean and standard deviation of the intervals. `firstIntervalMs` is added as two samples, so that one
   * early heartbeat has little effect.
   */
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
 * Returns -log10 of the upper tail of the normal distribution at `z` standard deviations. It evaluates a Chebyshev fit
 * of erfc (Numerical Recipes, 6.2; relative error below 1.2e-7) in log space, which avoids underflow and cancellation
 * for large `z`.
 */
export function zScoreToPhi(z: number): number {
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
let lastZScore = NaN

/** Inverse of {@link zScoreToPhi}, by bisection. The latest result is cached, because thresholds rarely differ. */
function phiToZScore(phi: number): number {
  if (phi === lastPhi) return lastZScore
  let low = -10
  let high = 10
  while (zScoreToPhi(high) < phi) high *= 2
  for (let i = 0; i < 60; i++) {
    const middle = (low + high) / 2
    if (zScoreToPhi(middle) < phi) low = middle
    else high = middle
  }
  lastPhi = phi
  lastZScore = (low + high) / 2
  return lastZScore
}
