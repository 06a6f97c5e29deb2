import { PerformanceObserver } from 'node:perf_hooks'
import { mainThreadClock, MainThreadSampler, readBothClocks } from './thread-time.js'
import { sleep } from './time.js'

/**
 * With these flags the main thread marks and moves garbage alone, and only in pauses that Node.js reports. Sweeping
 * stays on its own threads, as in any program. Otherwise the main thread does it much later, and nothing reports that.
 */
export const stallV8Flags = [
  '--no-incremental-marking',
  '--no-concurrent-marking',
  '--no-parallel-marking',
  '--no-parallel-scavenge',
  '--no-parallel-compaction',
  '--no-parallel-pointer-update',
]

/** Another thread reads the CPU time of a longer pause. For a shorter one, the kernel's ticks are too coarse. */
const longPauseMs = 20

/** A time on the clock of `performance`. */
interface Span {
  readonly startTime: number
  readonly duration: number
}

/** A turn or a pause, with its CPU time; NaN if that is unknown. */
export interface TimedSpan extends Span {
  readonly cpuMs: number
}

/**
 * Measures the turns of the event loop in CPU time of the main thread, so other load on the machine hardly matters. A
 * turn is what runs between two calls of a timer. Garbage collection is subtracted.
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
  async idle(): Promise<void> {
    for (let isBusy = true; isBusy;) {
      const before = performance.eventLoopUtilization()
      await sleep(300)
      isBusy = performance.eventLoopUtilization(before).utilization > 0.4
    }
  }

  /** Once the process is idle, returns the longest turn since the last call, in ms; at least 1. */
  async longest(): Promise<number> {
    await this.idle()
    const iterations = this.#iterations.splice(0)
    return longestStall(iterations, await this.#withCpuTimes(this.#gcPauses.splice(0)))
  }

  async #withCpuTimes(pauses: readonly Span[]): Promise<TimedSpan[]> {
    const long = pauses.filter(({ duration }) => duration > longPauseMs)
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
 * The most CPU time of a turn without its pauses; at least 1. Both lists are in order. A pause of unknown CPU time is
 * subtracted by its share of the elapsed time.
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
