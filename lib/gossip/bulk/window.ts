/**
 * How long a window should take. Calls wait behind all that a connection holds, so it is short. But the link is idle
 * for a round trip after each window, so that of a distant source lasts `roundTrips`.
 */
const windowMs = { min: 500, max: 2_000 }
const roundTrips = 10
/** A burst can pass a narrow link at once, so one measurement is trusted only this far. */
const growthMax = 16
/** Largest window. A source sends no more for one request, whatever that asks for. */
export const windowBytesMax = 16 << 20

/** How many bytes a receiver asks of one source at a time. It follows the speed at which the last ones arrived. */
export class Window {
  readonly #bytesMin: number
  #bytes: number
  #isMeasured = false
  #speed = 0
  /** When the answer began to arrive. The time before is the round trip, which says nothing about the bandwidth. */
  #beganAt: number | undefined
  #timedBytes = 0

  constructor(bytesMin: number) {
    this.#bytes = this.#bytesMin = bytesMin
  }

  get bytes(): number {
    return this.#bytes
  }

  /** Bytes that arrive in a second, with the pauses between windows. It is too low until `isMeasured`. */
  get speed(): number {
    return this.#speed
  }

  /** Whether the speed of the source has limited the window yet. */
  get isMeasured(): boolean {
    return this.#isMeasured
  }

  /** A part of the answer has arrived. */
  arrived(bytes: number, now: number): void {
    if (this.#beganAt === undefined) this.#beganAt = now
    else this.#timedBytes += bytes
  }

  /** The answer is complete. A short and quick one leaves the window as it is. */
  end(now: number, roundTripMs = 0): void {
    const ms = Math.min(windowMs.max, Math.max(windowMs.min, roundTrips * roundTripMs))
    const tookMs = now - (this.#beganAt ?? now)
    const growth = Math.min(growthMax, ms / tookMs)
    const bytes = Math.max(this.#timedBytes * growth, tookMs > ms ? this.#bytesMin : this.#bytes)
    this.#bytes = Math.min(windowBytesMax, Math.round(bytes))
    this.#speed = (1_000 * this.#bytes) / (ms + roundTripMs)
    this.#isMeasured ||= growth < growthMax
    this.#beganAt = undefined
    this.#timedBytes = 0
  }
}
