import { uptime } from 'node:os'
import { setTimeout as systemTimeout } from 'node:timers'
import { outsideRequest } from '../async/context.js'
import type { Directory } from '../disk/directory.js'

/** Provides a peer's time and timers. The protocol itself never reads a clock, but receives `now` as an argument. */
export interface Clock {
  /** Returns the monotonic time in milliseconds, measured from an arbitrary origin. */
  now(): number
  /** Returns the Unix time in milliseconds, which is used for `expiresAt` and timestamps. It can jump. */
  wall(): number
  /**
   * Calls `run` once after `ms` milliseconds, and returns a function that cancels the timer. The timer doesn't keep the
   * process alive.
   */
  after(ms: number, run: () => void): () => void
  /** Calls `run` once after pending input has been read. Returns a function that cancels the callback. */
  soon(run: () => void): () => void
  /**
   * For virtual time: the program may await this promise instead of advancing the clock, so the clock must advance by
   * itself. Returns the promise to wait for.
   *
   * @internal
   */
  awaited?(promise: Promise<void>): Promise<void>
  /**
   * For virtual time: the process that this clock belongs to.
   *
   * @internal
   */
  readonly simulated?: SimulatedProcess | undefined
}

/**
 * A process in a simulation, for what it has open beside its peer.
 *
 * @internal
 */
export interface SimulatedProcess {
  /** A clock of the process whose timers may outlast the peer. */
  readonly clock: Clock
  /** A clock of the simulation itself, which no crash, stall or skew affects. */
  readonly outside: Clock
  /** Calls `run` when the process is killed; at once if it is dead. */
  onCrash(run: () => void): void
  /** A directory on the machine's in-memory disk, which outlives the process. */
  directory(path: string): Directory
}

/** Longest delay that one timer of the system can hold, about 25 days. A longer one would end at once. */
export const maxTimerDelayMs = 2 ** 31 - 1

/** Like {@link Clock.after}, also beyond {@link delayMsMax}. Infinity is never. */
export function setLongTimeout(clock: Pick<Clock, 'after'>, ms: number, run: () => void): () => void {
  if (ms === Infinity) return () => undefined
  if (ms <= maxTimerDelayMs) return clock.after(Math.max(0, ms), run)
  let cancel = clock.after(maxTimerDelayMs, () => {
    cancel = setLongTimeout(clock, ms - maxTimerDelayMs, run)
  })
  return () => cancel()
}

/** A clock that has not advanced for so long is driven by a test, which waits. */
const frozenClockMs = 250

/**
 * A promise that takes time on a clock, for a program to wait for; see {@link Clock.awaited}. A test may await it
 * instead of advancing its own clock. The result then resolves early.
 */
export function awaited(clock: Clock, promise: Promise<void>): Promise<void> {
  if (clock === systemClock) return promise
  if (clock.awaited !== undefined) return clock.awaited(promise)
  return new Promise((resolve) => {
    let last = clock.now()
    const end = (): void => {
      clearInterval(timer)
      resolve()
    }
    const timer = setInterval(() => {
      if (clock.now() === last) end()
      last = clock.now()
    }, frozenClockMs)
    void promise.then(end)
  })
}

/** Some fake timers replace the export too. */
const realTimeout = systemTimeout

/** Whether a test has replaced the timers behind this clock. They may never fire. */
export function hasFakeTimers(clock: Clock): boolean {
  return clock === systemClock && setTimeout !== realTimeout && !setsRealTimers()
}

/** True if a tracing agent wraps `setTimeout`. False for fake timers, and if the runtime does not list timers. */
function setsRealTimers(): boolean {
  const before = countRealTimers()
  const timer = setTimeout(() => undefined, 1)
  const after = countRealTimers()
  clearTimeout(timer)
  return after > before
}

function countRealTimers(): number {
  const resources = (process as Partial<NodeJS.Process>).getActiveResourcesInfo?.() ?? []
  return resources.filter((type) => type === 'Timeout').length
}

/** Smallest jump of the wall clock that may be a suspend. Smaller ones are adjustments. */
const minSuspendMs = 500

/** Minimum interval between reads of the wall clock, which cost as much as all the rest. */
const wallCheckIntervalMs = 20

/** The clocks that a {@link SuspendAwareTime} combines, each in ms. */
export interface TimeSources {
  /** Monotonic, and stops while the machine is suspended. */
  readonly monotonic: () => number
  /** Continues while the machine is suspended, but can be set. */
  readonly wall: () => number
  /** Monotonic, and continues while the machine is suspended. Slow to read. */
  readonly sinceBoot: () => number
}

/**
 * A monotonic time that includes the time while the machine was suspended. Without that, a key that expired while a
 * laptop slept would reappear for its remaining lifetime.
 *
 * A jump of the wall clock shows that a suspend is possible. The time since boot then tells it from a clock that was
 * set.
 */
export class SuspendAwareTime {
  readonly #sources: TimeSources
  #suspendedMs = 0
  #checkAt = 0
  /** Offsets of the other clocks from the monotonic one, at the last suspected suspend. */
  #wallOffsetMs: number
  #bootOffsetMs: number

  constructor(sources: TimeSources) {
    this.#sources = sources
    const monotonic = sources.monotonic()
    this.#wallOffsetMs = sources.wall() - monotonic
    this.#bootOffsetMs = sources.sinceBoot() - monotonic
  }

  now(): number {
    const monotonic = this.#sources.monotonic()
    if (monotonic >= this.#checkAt) {
      this.#checkAt = monotonic + wallCheckIntervalMs
      if (Math.abs(this.#sources.wall() - monotonic - this.#wallOffsetMs) > minSuspendMs) this.#addSuspend(monotonic)
    }
    return monotonic + this.#suspendedMs
  }

  #addSuspend(monotonic: number): void {
    this.#wallOffsetMs = this.#sources.wall() - monotonic
    const bootOffsetMs = this.#sources.sinceBoot() - monotonic
    const suspendedMs = bootOffsetMs - this.#bootOffsetMs
    if (suspendedMs < minSuspendMs) return
    this.#suspendedMs += suspendedMs
    this.#bootOffsetMs = bootOffsetMs
  }
}

const time = new SuspendAwareTime({
  monotonic: () => performance.now(),
  wall: () => Date.now(),
  sinceBoot: () => uptime() * 1_000,
})

/** The clock of the system. A timer of `after` may serve many requests, so it keeps the async context of none. */
export const systemClock: Clock = {
  now: () => time.now(),
  wall: () => Date.now(),
  after(ms, run) {
    const timer = setTimeout(outsideRequest, ms, run)
    timer.unref()
    return () => clearTimeout(timer)
  },
  soon(run) {
    const immediate = setImmediate(run)
    return () => clearImmediate(immediate)
  },
}
