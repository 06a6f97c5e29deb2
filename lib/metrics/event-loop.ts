import { monitorEventLoopDelay, type EventLoopUtilization, type IntervalHistogram, performance } from 'node:perf_hooks'
import { counter, type Family, unlabeled, type Quantiles } from './families.js'

/** Interval of the timer whose delay is measured. */
const resolutionMs = 20
/**
 * The length of a measurement window. Each quantile is reported as the higher of its values in the current window and
 * the previous one.
 */
const windowMs = 30_000
const quantiles = [0.5, 0.99, 1] as const
const nsPerSecond = 1e9

/** Measures event loop delay and utilization between `start` and `stop`. */
export class EventLoopMonitor {
  #currentWindow: IntervalHistogram | undefined
  #previousWindow: IntervalHistogram | undefined
  #timer: NodeJS.Timeout | undefined
  #utilizationAtStart: EventLoopUtilization | undefined
  /** The sample count and total delay of all windows before the current and previous ones. */
  #pastSampleCount = 0
  #pastDelaySum = 0
  /**
   * The highest total delay reported so far. The total is derived from the mean, which drops when a timer fires early,
   * and Prometheus would treat a decrease as a counter reset.
   */
  #reportedDelaySum = 0

  start(): void {
    this.#utilizationAtStart = performance.eventLoopUtilization()
    this.#currentWindow = startHistogram()
    this.#timer = setInterval(() => this.#rotateWindows(), windowMs).unref()
  }

  stop(): void {
    clearInterval(this.#timer)
    this.#currentWindow?.disable()
    this.#previousWindow?.disable()
  }

  get families(): Family[] {
    return [
      {
        name: 'telepathine_event_loop_delay_seconds',
        help: 'Event loop delay, as quantiles over the last 30 to 60 s.',
        type: 'summary',
        labels: [],
        read: () => unlabeled(this.#computeQuantiles()),
      },
      counter('event_loop_active_seconds_total', 'Time the event loop has been busy since HTTP started.', [], () =>
        unlabeled(performance.eventLoopUtilization(this.#utilizationAtStart).active / 1_000),
      ),
    ]
  }

  #rotateWindows(): void {
    const ending = this.#currentWindow
    this.#pastSampleCount += this.#previousWindow?.count ?? 0
    this.#pastDelaySum += totalDelaySeconds(this.#previousWindow)
    this.#previousWindow = ending
    this.#currentWindow = startHistogram()
    // Keep the old histogram running briefly, so that it records any stall that delayed this rotation. The new
    // histogram would miss that stall, because it records nothing before its first sample.
    setTimeout(() => setImmediate(() => ending?.disable()), resolutionMs).unref()
  }

  #computeQuantiles(): Quantiles {
    const windows = [this.#previousWindow, this.#currentWindow].filter(
      (window) => window !== undefined && window.count > 0,
    )
    const worst = (quantile: number): number =>
      Math.max(0, ...windows.map((window) => toDelaySeconds(window?.percentile(quantile * 100) ?? 0)))
    const count = (this.#previousWindow?.count ?? 0) + (this.#currentWindow?.count ?? 0)
    this.#reportedDelaySum = Math.max(
      this.#reportedDelaySum,
      this.#pastDelaySum + totalDelaySeconds(this.#previousWindow) + totalDelaySeconds(this.#currentWindow),
    )
    return {
      quantiles: new Map(quantiles.map((quantile) => [quantile, worst(quantile)])),
      count: this.#pastSampleCount + count,
      sum: this.#reportedDelaySum,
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
