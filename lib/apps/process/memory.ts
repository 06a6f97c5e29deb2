import { readFile } from 'node:fs/promises'
import { every } from '../../common/async/timers.js'
import type { Clock } from '../../common/time/clock.js'

const checkIntervalMs = 500

/**
 * Largest resident memory of a process in MiB, for a heap limit of `memoryMB`. It allows the same amount again outside
 * the heap (buffers, compiled code, native libraries), and 64 MiB for Node.js itself.
 */
export function maxResidentMB(memoryMB: number): number {
  return 2 * memoryMB + 64
}

/**
 * Limits the resident memory of an app's process. V8 limits only the heap, and a program could fill the machine with
 * buffers. Systems other than Linux have no /proc, so there the heap limit is the only one.
 */
export class MemoryMonitor {
  readonly #cancel: (() => void) | undefined

  /** @param exceeded called once, with the reason, when the process is over its limit */
  constructor(clock: Clock, pid: number, memoryMB: number, onExceeded: (reason: string) => void) {
    if (process.platform !== 'linux') return
    const max = maxResidentMB(memoryMB)
    this.#cancel = every(clock, checkIntervalMs, () => {
      void readResidentMB(pid).then((resident) => {
        if (resident <= max) return
        this.stop()
        const rule = `its memory must be at most ${max} MiB with memoryMB ${memoryMB}`
        onExceeded(`${rule}, got ${Math.ceil(resident)} MiB`)
      })
    })
  }

  stop(): void {
    this.#cancel?.()
  }
}

/** Resident memory of a process in MiB; 0 if it has ended. */
async function readResidentMB(pid: number): Promise<number> {
  const status = await readFile(`/proc/${pid}/status`, 'latin1').catch(() => '')
  return Number(/^VmRSS:\s+(\d+) kB$/m.exec(status)?.[1] ?? 0) / 1_024
}
