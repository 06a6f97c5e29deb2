import type { Clock } from './clock.js'

const tickMs = 250
/** Other peers declare a process dead after about two seconds of silence, and close their connections to it. */
const stallMs = 1_750
/** Recovery counts timers, not time: the process reads its input between any two of them. */
const recoveryTicks = 10
const recoveryTickMs = 10

/**
 * Notices that this process has stood still. Its connections then look open until it has read their ends, and messages
 * written to them are lost. Senders wait for {@link StallWatch.recovery} first.
 */
export class StallWatch {
  readonly #clock: Clock
  /** Infinity while the watch is stopped. */
  #tickedAt = Infinity
  #ticksLeft = 0
  #recovery: Promise<void> | undefined
  #recovered: (() => void) | undefined
  #cancelTimer: (() => void) | undefined

  constructor(clock: Clock) {
    this.#clock = clock
  }

  start(): void {
    this.#schedule()
  }

  /** Also ends the recovery. */
  stop(): void {
    this.#cancelTimer?.()
    this.#tickedAt = Infinity
    this.#endRecovery()
  }

  /** Shortly after a stall, returns a promise that resolves when sending is safe again. Otherwise undefined. */
  recovery(): Promise<void> | undefined {
    if (this.#clock.now() - this.#tickedAt < stallMs) return this.#recovery
    // A further stall does not prolong a recovery: a process that is always busy would never send.
    if (this.#recovery === undefined) this.#ticksLeft = recoveryTicks
    this.#recovery ??= new Promise((resolve) => (this.#recovered = resolve))
    this.#schedule()
    return this.#recovery
  }

  #schedule(): void {
    this.#cancelTimer?.()
    this.#tickedAt = this.#clock.now()
    this.#cancelTimer = this.#clock.after(this.#recovery === undefined ? tickMs : recoveryTickMs, () => {
      if (this.recovery() !== undefined && --this.#ticksLeft === 0) this.#endRecovery()
      this.#schedule()
    })
  }

  #endRecovery(): void {
    this.#recovered?.()
    this.#recovery = this.#recovered = undefined
  }
}
