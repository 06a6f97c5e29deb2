import type { Clock } from '../../common/time/clock.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'

/**
 * Limits the number of unacknowledged fragment bytes in flight to one peer, because small messages have to wait behind
 * them.
 *
 * The window is twice the bandwidth-delay product, based on the shortest round trip, and stays between `minWindowBytes`
 * and `maxWindowBytes`. That is enough to keep a connection busy, and any more would only wait in buffers. BBR sizes
 * its window in the same way. The shortest round trip is reset whenever nothing is in flight.
 */
export class SendWindow {
  bytes = thresholds.minWindowBytes
  unackedBytes = 0
  readonly #clock: Pick<Clock, 'now'>
  #ackedBytes = 0
  #minRoundTripMs = Infinity
  /**
   * The current round-trip time measurement, which tracks one fragment. The measurement is complete once a total of
   * `end` bytes have been acknowledged.
   */
  #roundTripSample: { readonly sentAt: number; readonly ackedBefore: number; readonly end: number } | undefined

  constructor(clock: Pick<Clock, 'now'>) {
    this.#clock = clock
  }

  get isOpen(): boolean {
    return this.unackedBytes < this.bytes
  }

  recordSent(bytes: number): void {
    if (this.unackedBytes === 0) {
      this.#roundTripSample = undefined
      this.#minRoundTripMs = Infinity
    }
    this.unackedBytes += bytes
    const end = this.#ackedBytes + this.unackedBytes
    this.#roundTripSample ??= { sentAt: this.#clock.now(), ackedBefore: this.#ackedBytes, end }
  }

  recordAcked(bytes: number): void {
    this.unackedBytes -= bytes
    this.#ackedBytes += bytes
    const sample = this.#roundTripSample
    if (sample === undefined || this.#ackedBytes < sample.end) return
    this.#roundTripSample = undefined
    const tookMs = Math.max(0.01, this.#clock.now() - sample.sentAt)
    this.#minRoundTripMs = Math.min(this.#minRoundTripMs, tookMs)
    const arrived = ((this.#ackedBytes - sample.ackedBefore) / tookMs) * this.#minRoundTripMs
    const { minWindowBytes, maxWindowBytes } = thresholds
    if (2 * arrived > minWindowBytes) thresholdHits.minWindowBytes++
    if (2 * arrived > maxWindowBytes) thresholdHits.maxWindowBytes++
    this.bytes = Math.min(Math.max(minWindowBytes, 2 * arrived), maxWindowBytes)
  }

  /**
   * Stops counting `bytes` as in flight, without using them to measure the round-trip time. Use this for bytes that
   * will be acknowledged late or never.
   */
  discard(bytes: number): void {
    this.#roundTripSample = undefined
    this.unackedBytes -= bytes
  }
}
