import type { Clock } from '../lib/common/clock.js'
import type { ScheduledEvent } from './queue.js'
import type { Machine } from './machine.js'

/**
 * Clock of a machine from one boot to the next crash. After that, its timers no longer run, and it takes no new ones.
 * `wall` includes the clock error of the machine; `now` is the same on all machines.
 */
export class VirtualClock implements Clock {
  readonly #machine: Machine
  readonly #epoch: number
  #pending = 0

  constructor(machine: Machine) {
    this.#machine = machine
    this.#epoch = machine.epoch
  }

  /** Number of timers that are still to run. */
  get pending(): number {
    return this.#pending
  }

  now(): number {
    return this.#machine.time.nowMs
  }

  wall(): number {
    return this.#machine.time.wallMs + this.#machine.clockSkewMs
  }

  after(ms: number, run: () => void): () => void {
    // at least a microsecond: otherwise a timer that renews itself with no delay would stop virtual time
    return this.#set(Math.max(1, Math.min(ms, maxDelayMs) * 1_000), 'timer', run)
  }

  soon(run: () => void): () => void {
    return this.#set(0, 'soon', run)
  }

  awaited(promise: Promise<void>): Promise<void> {
    const machine = this.#machine
    if (machine.epoch !== this.#epoch) return Promise.resolve()
    // After a crash nothing would settle it.
    return new Promise((resolve) => {
      const end = (): void => {
        machine.awaited.delete(end)
        resolve()
      }
      machine.awaited.add(end)
      machine.onAwaited()
      void promise.then(end)
    })
  }

  #set(delayUs: number, phase: 'timer' | 'soon', run: () => void): () => void {
    const machine = this.#machine
    if (machine.epoch !== this.#epoch) return () => {}
    let isPending = true
    this.#pending++
    const settle = (): boolean => {
      if (!isPending) return false
      isPending = false
      this.#pending--
      return true
    }
    const timer: ScheduledEvent = {
      run: () => {
        if (!isPending || machine.epoch !== this.#epoch || machine.defers(phase, timer)) return
        settle()
        machine.beforeRun()
        run()
      },
    }
    machine.time.after(Number.isNaN(delayUs) ? 1 : delayUs, timer)
    return settle
  }
}

/** Longer delays count as a year. */
const maxDelayMs = 365 * 24 * 3_600_000
