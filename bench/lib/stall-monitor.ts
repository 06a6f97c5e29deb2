import { PerformanceObserver } from 'node:perf_hooks'
import { mainThreadClock, MainThreadSampler, readBothClocks } from './thread-time.js'
import { sleep } from './time.js'

/**
 * V8 flags that make the main thread do all garbage marking and compaction itself, and only during pauses that Node.js
 * reports. Sweeping stays on background threads as usual, because otherwise the main thread would do it much later,
 * without it being reported.
 */
export const stallV8Flags = [
  '--no-incremental-marking',
  '--no-concurrent-marking',
  '--no-parallel-marking',
  '--no-parallel-scavenge',
  '--no-parallel-compaction',
  '--no-parallel-pointer-update',
]

/**
 * The threshold above which a GC pause's CPU time is measured by the sampling thread. The kernel's timer resolution is
 * too coarse to measure shorter pauses.
 */
const minSampledPauseMs = 20

/** An interval on the `performance.now()` clock. */
interface Span {
  readonly startTime: number
  readonly duration: number
}

/** An event loop iteration or GC pause with its CPU time, which is NaN if unknown. */
export interface TimedSpan extends Span {
  readonly cpuMs: number
}

/**
 * Measures event loop stalls as the main thread's CPU time between two ticks of a timer, so that background load barely
 * matters. Garbage collection time is subtracted.
 */
export class StallMonitor {
  readonly #sampler = new MainThreadSampler()
  readonly #iterations: TimedSpan[] = []
  readonly #gcPauses: Span[] = []

  constructor() {
    new PerformanceObserver((list) => this.#gcPauses.push(...list.getEntries())).observe({ entryTypes: ['gc'] })
    const threadMs = mainThreadClock()
    let last = readBothClocks(threadMs)
    setInterval(() => {
      const next = readBothClocks(threadMs)
      const iteration = { startTime: last.at, duration: next.at - last.at, cpuMs: next.cpuMs - last.cpuMs }
      if (iteration.cpuMs > 1) this.#iterations.push(iteration)
      last = next
    }, 2)
  }

  /** Waits until the process is mostly idle. */
  async waitUntilIdle(): Promise<void> {
    for (let isBusy = true; isBusy;) {
      const before = performance.eventLoopUtilization()
      await sleep(300)
      isBusy = performance.eventLoopUtilization(before).utilization > 0.4
    }
  }

  /** Waits until the process is idle, then returns the longest stall since the last call, in ms. The minimum is 1. */
  async longest(): Promise<number> {
    await this.waitUntilIdle()
    const iterations = this.#iterations.splice(0)
    return longestStall(iterations, await this.#withCpuTimes(this.#gcPauses.splice(0)))
  }

  async #withCpuTimes(pauses: readonly Span[]): Promise<TimedSpan[]> {
    const long = pauses.filter(({ duration }) => duration > minSampledPauseMs)
    const ends = await this.#sampler.cpuMsAt(
      long.flatMap(({ startTime, duration }) => [startTime, startTime + duration]),
    )
    const cpuMs = new Map(long.map((pause, i) => [pause, (ends[2 * i + 1] as number) - (ends[2 * i] as number)]))
    return pauses.map((pause) => ({
      startTime: pause.startTime,
      duration: pause.duration,
      cpuMs: cpuMs.get(pause) ?? NaN,
    }))
  }
}

/**
 * Returns the highest CPU time of any iteration, excluding GC pauses, with a minimum of 1. Both lists must be in
 * chronological order. A pause with unknown CPU time is subtracted in proportion to its share of the elapsed time.
 */
export function longestStall(iterations: readonly TimedSpan[], pauses: readonly TimedSpan[]): number {
  let next = 0
  return iterations.reduce((longest, iteration) => {
    let { cpuMs, duration } = iteration
    let unknownMs = 0
    for (
      let pause;
      (pause = pauses[next]) !== undefined && pause.startTime < iteration.startTime + iteration.duration;
      next++
    ) {
      if (pause.startTime < iteration.startTime) continue
      if (Number.isNaN(pause.cpuMs)) unknownMs += pause.duration
      else [cpuMs, duration] = [cpuMs - pause.cpuMs, duration - pause.duration]
    }
    const ownMs = cpuMs * (1 - unknownMs / duration)
    return Math.max(longest, ownMs)
  }, 1)
}
