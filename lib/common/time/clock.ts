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
   * For virtual time only. Signals that the application may await this promise without advancing the clock, so the
   * clock must advance automatically. Returns the promise to wait for.
   *
   * @internal
   */
  awaited?(promise: Promise<void>): Promise<void>
  /**
   * For virtual time only. The simulated process that this clock belongs to.
   *
   * @internal
   */
  readonly simulated?: SimulatedProcess | undefined
}

/**
 * The simulated process that a peer runs in. It gives components outside the protocol, such as file storage, access to
 * the simulated time, crashes and disk.
 *
 * @internal
 */
export interface SimulatedProcess {
  /** The process's clock, whose timers may outlive the peer. */
  readonly clock: Clock
  /** The simulation's own clock, which isn't affected by crashes, stalls or skew. */
  readonly outside: Clock
  /** Calls `run` when the process is killed, or immediately if it is already dead. */
  onCrash(run: () => void): void
  /** A directory on the machine's in-memory disk, which outlives the process. */
  directory(path: string): Directory
}

/** The longest delay that a system timer supports, about 25 days. A longer timer would fire immediately. */
export const maxTimerDelayMs = 2 ** 31 - 1

/** Like {@link Clock.after}, but supports delays longer than {@link maxTimerDelayMs}. With Infinity, it never fires. */
export function setLongTimeout(clock: Pick<Clock, 'after'>, ms: number, run: () => void): () => void {
  if (ms === Infinity) return () => undefined
  if (ms <= maxTimerDelayMs) return clock.after(Math.max(0, ms), run)
  let cancel = clock.after(maxTimerDelayMs, () => {
    cancel = setLongTimeout(clock, ms - maxTimerDelayMs, run)
  })
  return () => cancel()
}

/**
 * If a custom clock hasn't advanced for this long, it is assumed to be a manual test clock that won't advance until the
 * awaited promise resolves.
 */
const frozenClockTimeoutMs = 250

/**
 * Wraps a promise that depends on a clock's timers, so that awaiting it can't hang under a virtual clock. The simulator
 * advances its clock automatically (see {@link Clock.awaited}). With any other custom clock, the returned promise
 * resolves early if that clock stops advancing.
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
    }, frozenClockTimeoutMs)
    void promise.then(end)
  })
}

/**
 * The original `setTimeout` from `node:timers`. It is captured at load time, because some fake timer libraries also
 * replace that export.
 */
const realSetTimeout = systemTimeout

/**
 * Whether `clock` is the system clock and a test has installed fake timers, in which case its timers might never fire.
 */
export function hasFakeTimers(clock: Clock): boolean {
  return clock === systemClock && setTimeout !== realSetTimeout && !createsRealTimers(setTimeout, clearTimeout)
}

/** Returns the clock's timers, which also fire in real time if a test has installed fake timers. */
export function withRealTimers(clock: Clock): Pick<Clock, 'after'> {
  if (!hasFakeTimers(clock)) return clock
  return {
    after(ms, run) {
      const timer = realSetTimeout(run, ms).unref()
      const cancel = clock.after(ms, run)
      return () => {
        timer.close()
        cancel()
      }
    },
  }
}

/**
 * Whether a `setTimeout` function creates real timers, as it does when a tracing agent merely wraps it. Returns false
 * for fake timers, and if the runtime can't list active timers.
 */
export function createsRealTimers(set: typeof setTimeout, clear: typeof clearTimeout): boolean {
  const before = countRealTimers()
  const timer = set(() => undefined, 1)
  const after = countRealTimers()
  clear(timer)
  return after > before
}

function countRealTimers(): number {
  const resources = (process as Partial<NodeJS.Process>).getActiveResourcesInfo?.() ?? []
  return resources.filter((type) => type === 'Timeout').length
}

/** The smallest wall clock jump that can indicate a suspend. Smaller jumps are treated as clock adjustments. */
const minSuspendMs = 500

/** The minimum interval between wall clock reads, which cost as much as the rest of `now()`. */
const wallCheckIntervalMs = 20

/** The clocks that a {@link SuspendAwareTime} combines. Each returns milliseconds. */
export interface TimeSources {
  /** A monotonic clock that stops while the machine is suspended. */
  readonly monotonic: () => number
  /** The wall clock, which keeps running while the machine is suspended, but can be changed. */
  readonly wall: () => number
  /** The time since boot, which is monotonic and keeps running while the machine is suspended, but is slow to read. */
  readonly sinceBoot: () => number
}

/**
 * A monotonic clock that includes the time during which the machine was suspended. Otherwise, a key that expired while
 * a laptop was asleep would reappear for its remaining TTL.
 *
 * A jump in the wall clock indicates a possible suspend. The time since boot then distinguishes a suspend from a clock
 * change.
 */
export class SuspendAwareTime {
  readonly #sources: TimeSources
  #suspendedMs = 0
  #nextWallCheckAt = 0
  /**
   * How far the wall clock (`#wallOffsetMs`) and the time since boot (`#bootOffsetMs`) are ahead of the monotonic
   * clock. Both are measured again after each possible suspend.
   */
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
    if (monotonic >= this.#nextWallCheckAt) {
      this.#nextWallCheckAt = monotonic + wallCheckIntervalMs
      if (Math.abs(this.#sources.wall() - monotonic - this.#wallOffsetMs) > minSuspendMs) this.#recordSuspend(monotonic)
    }
    return monotonic + this.#suspendedMs
  }

  #recordSuspend(monotonic: number): void {
    this.#wallOffsetMs = this.#sources.wall() - monotonic
    const bootOffsetMs = this.#sources.sinceBoot() - monotonic
    const suspendedMs = bootOffsetMs - this.#bootOffsetMs
    if (suspendedMs < minSuspendMs) return
    this.#suspendedMs += suspendedMs
    this.#bootOffsetMs = bootOffsetMs
  }
}

const suspendAwareTime = /* @__PURE__ */ new SuspendAwareTime({
  monotonic: () => performance.now(),
  wall: () => Date.now(),
  sinceBoot: () => uptime() * 1_000,
})

/** The system clock. A timer from `after` may serve many requests, so it runs outside any request's async context. */
export const systemClock: Clock = {
  now: () => suspendAwareTime.now(),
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
