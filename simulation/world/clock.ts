import type { Clock, SimulatedProcess } from '../../lib/common/time/clock.js'
import type { Disk } from './disk.js'
import type { ScheduledEvent } from './queue.js'
import type { VirtualTime } from './time.js'

/** The part of a `Machine` that its clock needs. See that class for descriptions of these members. */
export interface ClockOwner {
  readonly time: VirtualTime
  readonly epoch: number
  readonly clockSkewMs: number
  readonly disk: Disk
  readonly awaited: Set<() => void>
  readonly onCrash: (() => void)[]
  onAwaited(): void
  beforeRun(): void
  deferIfStalled(phase: 'timer' | 'soon', event: ScheduledEvent): boolean
}

/**
 * A machine's clock, which is valid from one boot until the next crash. After the crash, its timers don't fire and new
 * timers are ignored. `wall()` includes the machine's clock skew, whereas `now()` is the same on all machines.
 */
export class VirtualClock implements Clock {
  readonly #machine: ClockOwner
  readonly #epoch: number
  #pending = 0
  #simulated: SimulatedProcess | undefined

  constructor(machine: ClockOwner, epoch = machine.epoch) {
    this.#machine = machine
    this.#epoch = epoch
  }

  /** Number of timers that haven't fired yet. A crash discards them all. */
  get pending(): number {
    return this.#machine.epoch === this.#epoch ? this.#pending : 0
  }

  get simulated(): SimulatedProcess {
    const machine = this.#machine
    if (this.#simulated !== undefined) return this.#simulated
    const clock = new VirtualClock(machine, this.#epoch)
    const isAlive = (): boolean => machine.epoch === this.#epoch
    return (this.#simulated = {
      clock,
      outside: createExternalClock(machine),
      onCrash: (run) => (isAlive() ? void machine.onCrash.push(run) : run()),
      directory: (path) => machine.disk.directory(path, { isAlive, after: (ms, run) => clock.after(ms, run) }),
    })
  }

  now(): number {
    return this.#machine.time.nowMs
  }

  wall(): number {
    return this.#machine.time.wallMs + this.#machine.clockSkewMs
  }

  after(ms: number, run: () => void): () => void {
    // Wait at least a microsecond, because a timer that keeps rescheduling itself with no delay would otherwise stop
    // virtual time from advancing.
    return this.#schedule(Math.max(1, Math.min(ms, maxDelayMs) * 1_000), 'timer', run)
  }

  soon(run: () => void): () => void {
    return this.#schedule(0, 'soon', run)
  }

  awaited(promise: Promise<void>): Promise<void> {
    const machine = this.#machine
    if (machine.epoch !== this.#epoch) return Promise.resolve()
    // Also resolve if the machine crashes, because the original promise would then never settle.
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

  #schedule(delayUs: number, phase: 'timer' | 'soon', run: () => void): () => void {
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
        if (!isPending || machine.epoch !== this.#epoch || machine.deferIfStalled(phase, timer)) return
        settle()
        machine.beforeRun()
        run()
      },
    }
    machine.time.after(Number.isNaN(delayUs) ? 1 : delayUs, timer)
    return settle
  }
}

/** Creates a clock on the same virtual time that keeps running if the machine stalls or crashes. */
function createExternalClock(machine: ClockOwner): Clock {
  const { time } = machine
  const set = (delayUs: number, run: () => void): (() => void) => {
    let isPending = true
    time.after(delayUs, {
      run: () => {
        if (!isPending) return
        machine.beforeRun()
        run()
      },
    })
    return () => void (isPending = false)
  }
  const outside: Clock = {
    now: () => time.nowMs,
    wall: () => time.wallMs,
    after: (ms, run) => set(Math.max(1, ms * 1_000), run),
    soon: (run) => set(0, run),
    get simulated(): SimulatedProcess {
      return {
        clock: outside,
        outside,
        onCrash: () => undefined,
        directory: (path) =>
          machine.disk.directory(path, { isAlive: () => true, after: (ms, run) => outside.after(ms, run) }),
      }
    },
  }
  return outside
}

/** Longer delays are capped at a year. */
const maxDelayMs = 365 * 24 * 3_600_000
