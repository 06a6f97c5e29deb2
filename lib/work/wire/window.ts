import type { Clock } from '../../common/time/clock.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

/**
 * Limits the unacknowledged bytes of pieces for one peer, as small messages wait behind them.
 *
 * Twice what arrives within the shortest round trip is enough to keep a connection busy; more would only wait in
 * buffers. BBR sizes its window in the same way. The round trip is measured anew whenever nothing is on its way.
 */
export class Window {
  bytes = thresholds.windowBytesMin
  unackedBytes = 0
  readonly #clock: Pick<Clock, 'now'>
  #ackedBytes = 0
  #shortestMs = Infinity
  /** A piece whose round trip is being measured: it has arrived once `end` bytes are acknowledged. */
  #timed: { readonly sentAt: number; readonly ackedBefore: number; readonly end: number } | undefined

  constructor(clock: Pick<Clock, 'now'>) {
    this.#clock = clock
  }

  get isOpen(): boolean {
    return this.unackedBytes < this.bytes
  }

  sent(bytes: number): void {
    if (this.unackedBytes === 0) {
      this.#timed = undefined
      this.#shortestMs = Infinity
    }
    this.unackedBytes += bytes
    const end = this.#ackedBytes + this.unackedBytes
    this.#timed ??= { sentAt: this.#clock.now(), ackedBefore: this.#ackedBytes, end }
  }

  acked(bytes: number): void {
    this.unackedBytes -= bytes
    this.#ackedBytes += bytes
    const timed = this.#timed
    if (timed === undefined || this.#ackedBytes < timed.end) return
    this.#timed = undefined
    const tookMs = Math.max(0.01, this.#clock.now() - timed.sentAt)
    this.#shortestMs = Math.min(this.#shortestMs, tookMs)
    const arrived = ((this.#ackedBytes - timed.ackedBefore) / tookMs) * this.#shortestMs
    const { windowBytesMin, windowBytesMax } = thresholds
    if (2 * arrived > windowBytesMin) crossings.windowBytesMin++
    if (2 * arrived > windowBytesMax) crossings.windowBytesMax++
    this.bytes = Math.min(Math.max(windowBytesMin, 2 * arrived), windowBytesMax)
  }

  /** These bytes will not be acknowledged, or long after their arrival. */
  forget(bytes: number): void {
    this.#timed = undefined
    this.unackedBytes -= bytes
  }
}
