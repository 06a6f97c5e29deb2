import { openSync, readSync } from 'node:fs'
import { PerformanceObserver } from 'node:perf_hooks'
import { cpuMs, sleep } from './time.js'

/**
 * With these flags the main thread marks and moves garbage alone, and only in pauses that Node.js reports. Sweeping
 * stays on its own threads, as in any program. Otherwise the main thread does it much later, and nothing reports that.
 */
export const turnFlags = [
  '--no-incremental-marking',
  '--no-concurrent-marking',
  '--no-parallel-marking',
  '--no-parallel-scavenge',
  '--no-parallel-compaction',
  '--no-parallel-pointer-update',
]

/** A time on the clock of `performance`. */
interface Span {
  readonly startTime: number
  readonly duration: number
}

/**
 * Measures the turns of the event loop in CPU time of the main thread, so other load on the machine hardly matters. A
 * turn is what runs between two calls of a timer. Garbage collection is subtracted by its share of the elapsed time.
 * That is an estimate: beside a long pause, waiting for a core can move it by tens of ms in either direction.
 */
export class Turns {
  #turns: (Span & { readonly cpuMs: number })[] = []
  #pauses: Span[] = []

  constructor() {
    new PerformanceObserver((list) => this.#pauses.push(...list.getEntries())).observe({ entryTypes: ['gc'] })
    const threadMs = threadClock()
    let last = readTogether(threadMs)
    setInterval(() => {
      const next = readTogether(threadMs)
      const turn = { startTime: last.at, duration: next.at - last.at, cpuMs: next.cpuMs - last.cpuMs }
      if (turn.cpuMs > 1) this.#turns.push(turn)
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
    const pauses = this.#pauses.splice(0)
    let next = 0
    // Both lists are in order. A search for each turn would itself be the longest turn of the next case.
    return this.#turns.splice(0).reduce((longest, { startTime, duration, cpuMs: ms }) => {
      let pausedMs = 0
      for (let pause; (pause = pauses[next]) !== undefined && pause.startTime < startTime + duration; next++) {
        if (pause.startTime >= startTime) pausedMs += pause.duration
      }
      return Math.max(longest, ms * (1 - pausedMs / duration))
    }, 1)
  }
}

/** Reads both clocks at one moment. A pause between them would count for one turn, and be subtracted from the next. */
function readTogether(threadMs: () => number): { at: number; cpuMs: number } {
  for (;;) {
    const reading = { at: performance.now(), cpuMs: threadMs() }
    if (performance.now() < reading.at + 1) return reading
  }
}

/** Reads the CPU time of this thread. Without /proc it is that of the process, with the compiler's threads. */
function threadClock(): () => number {
  if (process.platform !== 'linux') return cpuMs
  const file = openSync('/proc/thread-self/schedstat', 'r')
  const text = Buffer.alloc(64)
  return () => {
    // This call makes the kernel bring the figure up to date.
    process.cpuUsage()
    return Number.parseInt(text.toString('latin1', 0, readSync(file, text, 0, text.length, 0))) / 1e6
  }
}
