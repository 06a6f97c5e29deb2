import { monitorEventLoopDelay, type EventLoopUtilization, type IntervalHistogram, performance } from 'node:perf_hooks'
import { counter, type Family, unlabeled, type Quantiles } from './families.js'

/** Interval of the timer whose delay is measured. */
const resolutionMs = 20
/** The length of a measurement window. Quantiles cover the current window and the previous one. */
const windowMs = 30_000
const quantiles = [0.5, 0.99, 1] as const
const nsPerSecond = 1e9

/** Measures the delay and the utilisation of the event loop, from `start` to `stop`. */
export class EventLoopMonitor {
  #current: IntervalHistogram | undefined
  #previous: IntervalHistogram | undefined
  #timer: NodeJS.Timeout | undefined
  #utilisationAtStart: EventLoopUtilization | undefined
  /** The sample count and total delay of all windows before the current and previous ones. */
  #count = 0
  #sum = 0
  /**
   * The highest sum reported so far. A timer that fires early lowers the mean, and a decreasing sum would look like a
   * counter reset.
   */
  #reportedSum = 0

  start(): void {
    this.#utilisationAtStart = performance.eventLoopUtilization()
    this.#current = startHistogram()
    this.#timer = setInterval(() => this.#nextWindow(), windowMs).unref()
  }

  stop(): void {
    clearInterval(this.#timer)
    this.#current?.disable()
    this.#previous?.disable()
  }

  get families(): Family[] {
    return [
      {
        name: 'telepathine_event_loop_delay_seconds',
        help: 'Event loop delay, as quantiles over the last 30 to 60 s.',
        type: 'summary',
        labels: [],
        read: () => unlabeled(this.#quantiles()),
      },
      counter('event_loop_active_seconds_total', 'Time the event loop has been busy since HTTP started.', [], () =>
        unlabeled(performance.eventLoopUtilization(this.#utilisationAtStart).active / 1_000),
      ),
    ]
  }

  #nextWindow(): void {
    const ending = this.#current
    this.#count += this.#previous?.count ?? 0
    this.#sum += totalDelaySeconds(this.#previous)
    this.#previous = ending
    this.#current = startHistogram()
    // The windows overlap. The old one has yet to record a stall that delayed this timer, and the new one records
    // nothing before its first tick.
    setTimeout(() => setImmediate(() => ending?.disable()), resolutionMs).unref()
  }

  #quantiles(): Quantiles {
    const windows = [this.#previous, this.#current].filter((window) => window !== undefined && window.count > 0)
    const worst = (quantile: number): number =>
      Math.max(0, ...windows.map((window) => toDelaySeconds(window?.percentile(quantile * 100) ?? 0)))
    const count = (this.#previous?.count ?? 0) + (this.#current?.count ?? 0)
    this.#reportedSum = Math.max(
      this.#reportedSum,
      this.#sum + totalDelaySeconds(this.#previous) + totalDelaySeconds(this.#current),
    )
    return {
      quantiles: new Map(quantiles.map((quantile) => [quantile, worst(quantile)])),
      count: this.#count + count,
      sum: this.#reportedSum,
    }
  }
}

function startHistogram(): IntervalHistogram {
  const histogram = monitorEventLoopDelay({ resolution: resolutionMs })
  histogram.enable()
  return histogram
}

/** Converts a histogram value, which is the time between two timer events in nanoseconds, to a delay in seconds. */
function toDelaySeconds(ns: number): number {
  return Math.max(0, ns / nsPerSecond - resolutionMs / 1_000)
}

function totalDelaySeconds(histogram: IntervalHistogram | undefined): number {
  return histogram === undefined || histogram.count === 0 ? 0 : histogram.count * toDelaySeconds(histogram.mean)
}
