/** The target time to transfer one window. It is short because calls wait behind all data queued on a connection. */
const windowMs = 500
/** The link idles for a round trip after each window, so a window is stretched to last this many round trips. */
const roundTrips = 10
const stretchMax = 4
/** A burst can cross even a slow link instantly, so a window grows to at most this multiple of the last response. */
const growthMax = 16
/** The maximum window size. The source enforces it even if a pull requests more. */
export const windowBytesMax = 16 << 20

/** The number of bytes that a receiver requests from one source at a time. It adapts to recent throughput. */
export class PullWindow {
  readonly #bytesMin: number
  #bytes: number
  #speed: number | undefined
  #askedAt = 0
  /** When the response started to arrive. The time until then measures latency rather than bandwidth. */
  #beganAt: number | undefined
  #timedBytes = 0

  constructor(bytesMin: number) {
    this.#bytes = this.#bytesMin = bytesMin
  }

  /** The window size for a low-latency source. */
  get bytes(): number {
    return this.#bytes
  }

  /** Bytes per millisecond, including the wait for each window. Undefined until a response is long enough to time. */
  get speed(): number | undefined {
    return this.#speed
  }

  /** The time from the latest request to the start of its response. */
  get waitMs(): number {
    return (this.#beganAt ?? this.#askedAt) - this.#askedAt
  }

  /** Starts a window and returns its size. */
  open(now: number, roundTripMs = 0): number {
    this.#askedAt = now
    this.#beganAt = undefined
    this.#timedBytes = 0
    const stretch = Math.min(stretchMax, Math.max(1, (roundTrips * roundTripMs) / windowMs))
    return Math.min(windowBytesMax, Math.round(this.#bytes * stretch))
  }

  /** Records the arrival of one part of the response. */
  arrived(bytes: number, now: number): void {
    if (this.#beganAt === undefined) this.#beganAt = now
    else this.#timedBytes += bytes
  }

  /** Adjusts the window after a complete response. A small, fast response doesn't reveal the link's speed. */
  close(now: number): void {
    const [bytes, tookMs] = [this.#timedBytes, Math.max(1, now - (this.#beganAt ?? now))]
    const isSlow = tookMs > windowMs
    this.#bytes = Math.max(bytes * Math.min(growthMax, windowMs / tookMs), isSlow ? this.#bytesMin : this.#bytes)
    if (isSlow || bytes >= this.#bytesMin / 2) this.#speed = ((bytes / tookMs) * windowMs) / (windowMs + this.waitMs)
  }
}
