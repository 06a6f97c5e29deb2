/**
 * How long a window should take. Calls wait behind all that a connection holds, so it is short. But the link is idle
 * for a round trip after each window, so a distant source gets a longer one.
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
  /** When the answer began to arrive. The time before is the round trip, which says nothing about the bandwidth. */
  #beganAt: number | undefined
  #timedBytes = 0
  #askedAt: number | undefined
  /** The shortest wait for an answer so far. */
  #roundTripMs: number | undefined

  constructor(bytesMin: number) {
    this.#bytes = this.#bytesMin = bytesMin
  }

  get bytes(): number {
    return this.#bytes
  }

  /** Bytes that arrive in a second, the pauses between windows included. It is too low until `isMeasured`. */
  get speed(): number {
    return (this.#bytes * 1_000) / (this.#ms + (this.#roundTripMs ?? 0))
  }

  get #ms(): number {
    return Math.min(windowMs.max, Math.max(windowMs.min, roundTrips * (this.#roundTripMs ?? 0)))
  }

  /** Whether the speed of the source has limited the window yet. */
  get isMeasured(): boolean {
    return this.#isMeasured
  }

  /** Optional: a request has left whose answer begins at once, so that the wait is a round trip. */
  asked(now: number): void {
    this.#askedAt = now
  }

  /** A part of the answer has arrived. */
  arrived(bytes: number, now: number): void {
    if (this.#beganAt !== undefined) return void (this.#timedBytes += bytes)
    this.#beganAt = now
    if (this.#askedAt !== undefined) this.#roundTripMs = Math.min(this.#roundTripMs ?? Infinity, now - this.#askedAt)
  }

  /** The answer is complete. A short and quick one leaves the window as it is. */
  end(now: number): void {
    const tookMs = now - (this.#beganAt ?? now)
    const growth = Math.min(growthMax, this.#ms / tookMs)
    const bytes = Math.max(this.#timedBytes * growth, tookMs > this.#ms ? this.#bytesMin : this.#bytes)
    this.#bytes = Math.min(windowBytesMax, Math.round(bytes))
    this.#isMeasured ||= growth < growthMax
    this.#beganAt = undefined
    this.#timedBytes = 0
  }
}
