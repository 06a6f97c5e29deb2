import { readdirSync, readFileSync } from 'node:fs'
import { sleep } from './time.js'

/** The CPU time that a process has used so far, and its private memory. */
export interface ProcessUsage {
  cpuMs: number
  privateBytes: number
}

/**
 * Reads a process's resource usage from /proc, or returns NaN values if that isn't available. The CPU time excludes
 * threads that have exited.
 */
export function readProcessUsage(pid: number): ProcessUsage {
  try {
    const threads = readdirSync(`/proc/${pid}/task`)
    const nanoseconds = threads.map((id) =>
      Number(readFileSync(`/proc/${pid}/task/${id}/schedstat`, 'utf8').split(' ')[0]),
    )
    const rollup = readFileSync(`/proc/${pid}/smaps_rollup`, 'utf8')
    const kilobytes = [...rollup.matchAll(/^Private_(?:Clean|Dirty): +(\d+) kB/gm)].map(([, size]) => Number(size))
    return { cpuMs: sum(nanoseconds) / 1e6, privateBytes: sum(kilobytes) * 1_024 }
  } catch {
    return { cpuMs: NaN, privateBytes: NaN }
  }
}

/** Returns this process's heap and external memory after a garbage collection. Requires `--expose-gc`. */
export async function usedBytes(): Promise<number> {
  const collect = globalThis.gc
  if (collect === undefined) throw new Error('needs --expose-gc')
  await sleep(100)
  collect()
  collect()
  const { heapUsed, external } = process.memoryUsage()
  return heapUsed + external
}

/** Peak resident memory of this process, on Linux. `maxRSS` would include the parent's memory from before the fork. */
export function peakBytes(): number {
  return Number(/^VmHWM:\s+(\d+) kB/m.exec(readFileSync('/proc/self/status', 'utf8'))?.[1]) * 1_024
}

const sum = (numbers: readonly number[]): number => numbers.reduce((total, each) => total + each, 0)
