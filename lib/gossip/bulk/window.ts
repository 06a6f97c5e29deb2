/**
 * The target time for transferring one window, which is the data that one pull requests. It is short because calls wait
 * behind all data queued on a connection.
 */
const targetWindowMs = 500
/**
 * The target transfer time per pull on a high-latency link, in round trips. The link is idle for one round trip between
 * pulls, so each pull requests more data, up to `maxLatencyFactor` times as much.
 */
const roundTripsPerWindow = 10
const maxLatencyFactor = 4
/** A burst can cross even a slow link instantly, so a window grows to at most this multiple of the last response. */
const maxGrowthFactor = 16
/**
 * The maximum number of bytes that one pull can request. The sender caps larger requests, but can exceed the limit to
 * finish a batch that it has started.
 */
export const maxWindowBytes = 16 << 20

/** The number of bytes that one pull requests from a peer. It adapts to recent throughput. */
export class PullWindow {
  readonly #minBytes: number
  #bytes: number
  #bytesPerMs: number | undefined
  #requestedAt = 0
  /** When the response started to arrive. The time until then measures latency rather than bandwidth. */
  #responseStartedAt: number | undefined
  #measuredBytes = 0

  constructor(minBytes: number) {
    this.#bytes = this.#minBytes = minBytes
  }

  /** The window size in bytes, before any increase for high latency. */
  get bytes(): number {
    return this.#bytes
  }

  /**
   * The effective throughput in bytes per millisecond, which is reduced to account for the wait before each response
   * starts. Undefined until a response has been large or slow enough to measure.
   */
  get bytesPerMs(): number | undefined {
    return this.#bytesPerMs
  }

  /** The time from the latest request to the start of its response. */
  get waitMs(): number {
    return (this.#responseStartedAt ?? this.#requestedAt) - this.#requestedAt
  }

  /** Starts timing a pull, and returns the number of bytes to request. */
  open(now: number, roundTripMs = 0): number {
    this.#requestedAt = now
    this.#responseStartedAt = undefined
    this.#measuredBytes = 0
    const stretch = Math.min(maxLatencyFactor, Math.max(1, (roundTripsPerWindow * roundTripMs) / targetWindowMs))
    return Math.min(maxWindowBytes, Math.round(this.#bytes * stretch))
  }

  /** Records the arrival of one part of the response. */
  recordPart(bytes: number, now: number): void {
    if (this.#responseStartedAt === undefined) this.#responseStartedAt = now
    else this.#measuredBytes += bytes
  }

  /**
   * Updates the window size and the throughput after a complete response. A small, fast response doesn't update the
   * throughput, because it doesn't reveal the link's speed.
   */
  close(now: number): void {
    const [bytes, tookMs] = [this.#measuredBytes, Math.max(1, now - (this.#responseStartedAt ?? now))]
    const isSlow = tookMs > targetWindowMs
    this.#bytes = Math.max(
      bytes * Math.min(maxGrowthFactor, targetWindowMs / tookMs),
      isSlow ? this.#minBytes : this.#bytes,
    )
    if (isSlow || bytes >= this.#minBytes / 2)
      this.#bytesPerMs = ((bytes / tookMs) * targetWindowMs) / (targetWindowMs + this.waitMs)
  }
}
