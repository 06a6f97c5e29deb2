/** Calls wait behind all that a connection holds, so a window should pass the link in about this time. */
const windowMs = 500
/** The link idles for a round trip after each window, so a window is stretched to last this many round trips. */
const roundTrips = 10
const stretchMax = 4
/** A burst can pass a narrow link at once, so one measurement is trusted only this far. */
const growthMax = 16
/** Largest window. A source sends no more for one request, even if that asks for more. */
export const windowBytesMax = 16 << 20

/** How many bytes a receiver asks of one source at a time. It follows the speed at which the last ones arrived. */
export class PullWindow {
  readonly #bytesMin: number
  #bytes: number
  #speed: number | undefined
  #askedAt = 0
  /** When the answer began to arrive. The time before is the round trip, which says nothing about the bandwidth. */
  #beganAt: number | undefined
  #timedBytes = 0

  constructor(bytesMin: number) {
    this.#bytes = this.#bytesMin = bytesMin
  }

  /** The size for a source nearby. */
  get bytes(): number {
    return this.#bytes
  }

  /** Bytes that arrive in a millisecond, with the wait for each window. Undefined until an answer was long enough. */
  get speed(): number | undefined {
    return this.#speed
  }

  /** How long the latest answer took to begin. */
  get waitMs(): number {
    return (this.#beganAt ?? this.#askedAt) - this.#askedAt
  }

  /** Begins a window, and returns its size. */
  open(now: number, roundTripMs = 0): number {
    this.#askedAt = now
    this.#beganAt = undefined
    this.#timedBytes = 0
    const stretch = Math.min(stretchMax, Math.max(1, (roundTrips * roundTripMs) / windowMs))
    return Math.min(windowBytesMax, Math.round(this.#bytes * stretch))
  }

  /** A part of the answer has arrived. */
  arrived(bytes: number, now: number): void {
    if (this.#beganAt === undefined) this.#beganAt = now
    else this.#timedBytes += bytes
  }

  /** The answer is complete. If it was small and quick, it does not show the speed of the link. */
  close(now: number): void {
    const [bytes, tookMs] = [this.#timedBytes, Math.max(1, now - (this.#beganAt ?? now))]
    const isSlow = tookMs > windowMs
    this.#bytes = Math.max(bytes * Math.min(growthMax, windowMs / tookMs), isSlow ? this.#bytesMin : this.#bytes)
    if (isSlow || bytes >= this.#bytesMin / 2) this.#speed = ((bytes / tookMs) * windowMs) / (windowMs + this.waitMs)
  }
}
