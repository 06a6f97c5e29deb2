import type { Clock } from './clock.js'
import type { TimerCoalescer } from './timer-coalescer.js'

const tickMs = 500
/**
 * A gap this long between ticks is treated as a stall. After about two seconds of silence, other peers declare a
 * process dead and close their connections to it.
 */
const stallThresholdMs = 1_750
/**
 * After a stall, senders wait for `recoveryTicks` consecutive timers of `recoveryTickMs` each. Unlike a single longer
 * delay, several timers guarantee that the event loop has read pending input in the meantime.
 */
const recoveryTicks = 10
const recoveryTickMs = 10

/**
 * Detects that this process has stalled. After a stall, connections that were closed remotely still look open until the
 * close is read, and messages written to them are lost. Senders therefore wait for {@link StallDetector.recovery}
 * first.
 */
export class StallDetector {
  readonly #coalescer: TimerCoalescer
  readonly #clock: Clock
  readonly #onStall: (() => void) | undefined
  /** The time of the last tick, or Infinity while the detector is stopped. */
  #lastTickAt = Infinity
  #recoveryTicksLeft = 0
  #recovery: Promise<void> | undefined
  #resolveRecovery: (() => void) | undefined
  #cancelTimer: (() => void) | undefined

  /** @param onStall called when a stall is detected */
  constructor(coalescer: TimerCoalescer, onStall?: () => void) {
    this.#onStall = onStall
    this.#coalescer = coalescer
    this.#clock = coalescer.clock
  }

  start(): void {
    this.#schedule()
  }

  /** Stops the detector, and releases any senders that are waiting for recovery. */
  stop(): void {
    this.#cancelTimer?.()
    this.#lastTickAt = Infinity
    this.#endRecovery()
  }

  /**
   * If the process has just stalled, returns a promise that resolves when it is safe to send again. Otherwise, returns
   * undefined.
   */
  recovery(): Promise<void> | undefined {
    if (this.#clock.now() - this.#lastTickAt < stallThresholdMs) return this.#recovery
    // Another stall doesn't extend the recovery, or a process that is always busy would never send.
    if (this.#recovery === undefined) this.#recoveryTicksLeft = recoveryTicks
    this.#recovery ??= new Promise((resolve) => (this.#resolveRecovery = resolve))
    this.#schedule()
    this.#onStall?.()
    return this.#recovery
  }

  #schedule(): void {
    this.#cancelTimer?.()
    this.#lastTickAt = this.#clock.now()
    const tick = (): void => {
      if (this.recovery() !== undefined && --this.#recoveryTicksLeft === 0) this.#endRecovery()
      this.#schedule()
    }
    this.#cancelTimer =
      this.#recovery === undefined ? this.#coalescer.after(tickMs, tick) : this.#clock.after(recoveryTickMs, tick)
  }

  #endRecovery(): void {
    this.#resolveRecovery?.()
    this.#recovery = this.#resolveRecovery = undefined
  }
}
