import { once } from 'node:events'
import { openSync, readSync } from 'node:fs'
import { join } from 'node:path'
import { Worker } from 'node:worker_threads'
import { childrenDir } from './directories.js'
import { cpuMs } from './time.js'

/** The main thread's CPU time (`cpuMs`) at a `performance.now()` timestamp (`at`), both in ms. */
export interface CpuTimeSample {
  readonly at: number
  readonly cpuMs: number
}

/** Whether the OS reports CPU time per thread. If not, the whole process's CPU time is used. */
const hasThreadTime = process.platform === 'linux'

/**
 * Returns a function that reads the main thread's CPU time. When called from another thread, the value can lag by one
 * kernel tick.
 */
export function mainThreadClock(): () => number {
  if (!hasThreadTime) return cpuMs
  const file = openSync(`/proc/self/task/${process.pid}/schedstat`, 'r')
  const text = Buffer.alloc(64)
  return () => {
    // This call makes the kernel update the calling thread's CPU time.
    process.cpuUsage()
    return Number.parseInt(text.toString('latin1', 0, readSync(file, text, 0, text.length, 0))) / 1e6
  }
}

/**
 * Reads `performance.now()` and the main thread's CPU time together. Retries if the thread was preempted between the
 * two reads, because that delay would be added to one event loop iteration and subtracted from the next.
 */
export function readBothClocks(threadMs: () => number): CpuTimeSample {
  for (;;) {
    const reading = { at: performance.now(), cpuMs: threadMs() }
    if (performance.now() < reading.at + 1) return reading
  }
}

/** Interpolates the CPU time at `at` from the readings on either side. Returns NaN if it is outside their range. */
export function cpuMsAt(readings: readonly CpuTimeSample[], at: number): number {
  const next = readings.findIndex((reading) => reading.at >= at)
  const [before, after] = [readings[next - 1], readings[next]]
  if (before === undefined || after === undefined) return NaN
  return before.cpuMs + ((after.cpuMs - before.cpuMs) * (at - before.at)) / (after.at - before.at)
}

/** Samples the main thread's CPU time from a worker thread, which keeps running during garbage collection. */
export class MainThreadSampler {
  readonly #worker = new Worker(join(childrenDir, 'onlooker.js'), { execArgv: [] })

  /**
   * Returns the main thread's CPU time at each of the given timestamps (see {@link cpuMsAt}). All timestamps must be
   * later than the previous call to this method.
   */
  async cpuMsAt(moments: readonly number[]): Promise<number[]> {
    this.#worker.postMessage(moments, [])
    const [cpuTimes] = (await once(this.#worker, 'message')) as [number[]]
    return cpuTimes
  }
}
