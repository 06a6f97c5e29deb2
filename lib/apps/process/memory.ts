import { readFile } from 'node:fs/promises'
import { every } from '../../common/async/timers.js'
import type { Clock } from '../../common/time/clock.js'

const checkIntervalMs = 500

/**
 * Returns the maximum resident memory, in MiB, for a process whose heap limit is `memoryMB`. It allows an equal amount
 * outside the heap (buffers, compiled code and native libraries), plus 64 MiB for Node.js itself.
 */
export function maxResidentMB(memoryMB: number): number {
  return 2 * memoryMB + 64
}

/**
 * Enforces a limit on the resident memory of an app's process. V8 limits only the heap, so an app could otherwise
 * exhaust the machine's memory with buffers. This relies on /proc, so only the heap limit applies on systems other than
 * Linux.
 */
export class MemoryMonitor {
  readonly #cancelTimer: (() => void) | undefined

  /** @param onExceeded called once, with the reason, when the process exceeds its limit */
  constructor(clock: Clock, pid: number, memoryMB: number, onExceeded: (reason: string) => void) {
    if (process.platform !== 'linux') return
    const max = maxResidentMB(memoryMB)
    this.#cancelTimer = every(clock, checkIntervalMs, () => {
      void readResidentMB(pid).then((resident) => {
        if (resident <= max) return
        this.stop()
        const rule = `its memory must be at most ${max} MiB with memoryMB ${memoryMB}`
        onExceeded(`${rule}, got ${Math.ceil(resident)} MiB`)
      })
    })
  }

  stop(): void {
    this.#cancelTimer?.()
  }
}

/** Resolves to a process's resident memory in MiB, or 0 if it has exited. */
async function readResidentMB(pid: number): Promise<number> {
  const status = await readFile(`/proc/${pid}/status`, 'latin1').catch(() => '')
  return Number(/^VmRSS:\s+(\d+) kB$/m.exec(status)?.[1] ?? 0) / 1_024
}
