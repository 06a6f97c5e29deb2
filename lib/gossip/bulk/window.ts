/** The target time to transfer one window. It is short because calls wait behind all data queued on a connection. */
const targetWindowMs = 500
/** The link idles for a round trip after each window, so a window is stretched to last this many round trips. */
const roundTripsPerWindow = 10
const maxLatencyFactor = 4
/** A burst can cross even a slow link instantly, so a window grows to at most this multiple of the last response. */
const maxGrowthFactor = 16
/** The maximum window size. The source enforces it even if a pull requests more. */
export const maxWindowBytes = 16 << 20

/** The number of bytes that a receiver requests from one source at a time. It adapts to recent throughput. */
export class PullWindow {
  readonly #minBytes: number
  #bytes: number
  #bytesPerMs: number | undefined
  #requestedAt = 0
  /** When the response started to arrive. The time until then measures latency rather than bandwidth. */
  #responseStartedAt: number | undefined
  #timedBytes = 0

  constructor(minBytes: number) {
    this.#bytes = this.#minBytes = minBytes
  }

  /** The window size for a low-latency source. */
  get bytes(): number {
    return this.#bytes
  }

  /** Bytes per millisecond, including the wait for each window. Undefined until a response is long enough to time. */
  get speed(): number | undefined {
    return this.#bytesPerMs
  }

  /** The time from the latest request to the start of its response. */
  get waitMs(): number {
    return (this.#responseStartedAt ?? this.#requestedAt) - this.#requestedAt
  }

  /** Starts a window and returns its size. */
  open(now: number, roundTripMs = 0): number {
    this.#requestedAt = now
    this.#responseStartedAt = undefined
    this.#timedBytes = 0
    const stretch = Math.min(maxLatencyFactor, Math.max(1, (roundTripsPerWindow * roundTripMs) / targetWindowMs))
    return Math.min(maxWindowBytes, Math.round(this.#bytes * stretch))
  }

  /** Records the arrival of one part of the response. */
  recordPart(bytes: number, now: number): void {
    if (this.#responseStartedAt === undefined) this.#responseStartedAt = now
    else this.#timedBytes += bytes
  }

  /** Adjusts the window after a complete response. A small, fast response doesn't reveal the link's speed. */
  close(now: number): void {
    const [bytes, tookMs] = [this.#timedBytes, Math.max(1, now - (this.#responseStartedAt ?? now))]
    const isSlow = tookMs > targetWindowMs
    this.#bytes = Math.max(
      bytes * Math.min(maxGrowthFactor, targetWindowMs / tookMs),
      isSlow ? this.#minBytes : this.#bytes,
    )
    if (isSlow || bytes >= this.#minBytes / 2)
      this.#bytesPerMs = ((bytes / tookMs) * targetWindowMs) / (targetWindowMs + this.waitMs)
  }
}
