/**
 * The number of 32-bit words in each sender's bitmap. The window slides a whole word at a time, so its usable length is
 * one word less.
 */
const windowWords = 32
const windowBits = windowWords * 32
/** How far a sequence number can trail the highest one seen, because datagrams can be reordered. */
const windowLength = windowBits - 32

/**
 * Maximum number of senders to track between two rotations. At the limit, the least recently seen senders are evicted
 * early.
 */
const maxSenders = 32_768

/** The recent sequence numbers of one sender. */
interface SlidingWindow {
  highest: number
  /** A bitmap with one bit per sequence number, at index `number` modulo {@link windowBits}. */
  readonly seen: Uint32Array
}

/**
 * Accepts each of a sender's sequence numbers only once, using IPsec's sliding window (RFC 6479).
 *
 * A sender's window is evicted at the second rotation after its last datagram, so it is kept for at least
 * `rotationIntervalMs` unless `maxSenders` is reached. To prevent replays after that, the caller must also reject
 * datagrams whose timestamps are too old.
 */
export class ReplayFilter {
  readonly #rotationIntervalMs: number
  /** The senders seen since the last rotation. `#previousSenders` holds those seen only in the period before. */
  #recentSenders = new Map<string, SlidingWindow>()
  #previousSenders = new Map<string, SlidingWindow>()
  #rotateAt: number

  constructor(rotationIntervalMs: number, now: number) {
    this.#rotationIntervalMs = rotationIntervalMs
    this.#rotateAt = now + rotationIntervalMs
  }

  /** Number of senders in memory. */
  get senderCount(): number {
    return this.#recentSenders.size + this.#previousSenders.size
  }

  /**
   * Records a sequence number from 0 to 2^32 - 1. Returns false if it was seen before, or is too old for the window.
   */
  isNew(sender: string, number: number, now: number): boolean {
    if (now >= this.#rotateAt || this.#recentSenders.size >= maxSenders) this.#rotate(now)
    const window = this.#getOrCreateWindow(sender, number)
    if (number > window.highest) advanceWindow(window, number)
    else if (window.highest - number >= windowLength) return false
    const word = (number % windowBits) >>> 5
    const bit = 1 << (number & 31)
    const seen = window.seen[word] as number
    if ((seen & bit) !== 0) return false
    window.seen[word] = seen | bit
    return true
  }

  #getOrCreateWindow(sender: string, number: number): SlidingWindow {
    const recent = this.#recentSenders.get(sender)
    if (recent !== undefined) return recent
    const window = this.#previousSenders.get(sender) ?? { highest: number, seen: new Uint32Array(windowWords) }
    this.#previousSenders.delete(sender)
    this.#recentSenders.set(sender, window)
    return window
  }

  /** Starts a new generation, evicting the senders that have been silent since the last rotation. */
  #rotate(now: number): void {
    this.#rotateAt = now + this.#rotationIntervalMs
    this.#previousSenders = this.#recentSenders
    this.#recentSenders = new Map()
  }
}

/** Slides the window forward to a higher sequence number, and clears the bitmap words that are reused. */
function advanceWindow(window: SlidingWindow, number: number): void {
  const from = Math.floor(window.highest / 32)
  const steps = Math.min(windowWords, Math.floor(number / 32) - from)
  for (let i = 1; i <= steps; i++) window.seen[(from + i) % windowWords] = 0
  window.highest = number
}
