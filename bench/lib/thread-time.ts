import { once } from 'node:events'
import { openSync, readSync } from 'node:fs'
import { join } from 'node:path'
import { Worker } from 'node:worker_threads'
import { childrenDir } from './directories.js'
import { cpuMs } from './time.js'

/** The CPU time of the main thread at a time on the clock of `performance`, both in ms. */
export interface Reading {
  readonly at: number
  readonly cpuMs: number
}

/** Whether the system tells the CPU time of one thread. Otherwise it is that of the process, with all its threads. */
const hasThreadTime = process.platform === 'linux'

/** Reads the CPU time of the main thread. In another thread, it can be behind by a tick of the kernel. */
export function mainThreadClock(): () => number {
  if (!hasThreadTime) return cpuMs
  const file = openSync(`/proc/self/task/${process.pid}/schedstat`, 'r')
  const text = Buffer.alloc(64)
  return () => {
    // This call makes the kernel bring the figure of the calling thread up to date.
    process.cpuUsage()
    return Number.parseInt(text.toString('latin1', 0, readSync(file, text, 0, text.length, 0))) / 1e6
  }
}

/** Reads both clocks at one moment. A pause between them would count for one turn, and be subtracted from the next. */
export function readBothClocks(threadMs: () => number): Reading {
  for (;;) {
    const reading = { at: performance.now(), cpuMs: threadMs() }
    if (performance.now() < reading.at + 1) return reading
  }
}

/** The CPU time at any moment, from the readings before and after it. NaN outside of them. */
export function cpuMsAt(readings: readonly Reading[], at: number): number {
  const next = readings.findIndex((reading) => reading.at >= at)
  const [before, after] = [readings[next - 1], readings[next]]
  if (before === undefined || after === undefined) return NaN
  return before.cpuMs + ((after.cpuMs - before.cpuMs) * (at - before.at)) / (after.at - before.at)
}

/** A second thread that reads the CPU time of the main thread, also while that collects garbage. */
export class MainThreadSampler {
  readonly #worker = new Worker(join(childrenDir, 'onlooker.js'), { execArgv: [] })

  /** The CPU time at some moments since the last call; see {@link cpuMsAt}. */
  async cpuMsAt(moments: readonly number[]): Promise<number[]> {
    this.#worker.postMessage(moments, [])
    const [cpuTimes] = (await once(this.#worker, 'message')) as [number[]]
    return cpuTimes
  }
}
