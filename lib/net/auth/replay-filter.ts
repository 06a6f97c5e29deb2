/** Words of 32 bits kept per sender. The window slides a word at a time, so it spans one word less. */
const windowWords = 32
const windowBits = windowWords * 32
/** How far a number may lie behind the highest one: datagrams can overtake each other. */
const windowLength = windowBits - 32

/** Most senders in one generation. Beyond it, the least recently heard ones are forgotten early. */
const maxSenders = 32_768

/** The recent sequence numbers of one sender. */
interface Window {
  highest: number
  /** One bit per number, at index `number` modulo {@link bits}. */
  readonly seen: Uint32Array
}

/**
 * Accepts each sequence number of a sender once, with the sliding window of IPsec (RFC 6479).
 *
 * A sender that is silent for one to two `forgetMs` is forgotten. The caller must refuse its old datagrams by age then.
 */
export class ReplayFilter {
  readonly #rotationIntervalMs: number
  /** Senders heard since the last rotation, and those heard only in the period before. */
  #recent = new Map<string, Window>()
  #previous = new Map<string, Window>()
  #rotateAt: number

  constructor(rotationIntervalMs: number, now: number) {
    this.#rotationIntervalMs = rotationIntervalMs
    this.#rotateAt = now + rotationIntervalMs
  }

  /** Number of senders in memory. */
  get senders(): number {
    return this.#recent.size + this.#previous.size
  }

  /** Records a number from 0 to 2^32 - 1. Returns false if it was seen before, or is too old for the window. */
  isNew(sender: string, number: number, now: number): boolean {
    if (now >= this.#rotateAt || this.#recent.size >= maxSenders) this.#rotate(now)
    const window = this.#getOrCreateWindow(sender, number)
    if (number > window.highest) advance(window, number)
    else if (window.highest - number >= windowLength) return false
    const word = (number % windowBits) >>> 5
    const bit = 1 << (number & 31)
    const seen = window.seen[word] as number
    if ((seen & bit) !== 0) return false
    window.seen[word] = seen | bit
    return true
  }

  #getOrCreateWindow(sender: string, number: number): Window {
    const recent = this.#recent.get(sender)
    if (recent !== undefined) return recent
    const window = this.#previous.get(sender) ?? { highest: number, seen: new Uint32Array(windowWords) }
    this.#previous.delete(sender)
    this.#recent.set(sender, window)
    return window
  }

  /** Forgets the senders that were silent since the last rotation. */
  #rotate(now: number): void {
    this.#rotateAt = now + this.#rotationIntervalMs
    this.#previous = this.#recent
    this.#recent = new Map()
  }
}

/** Slides the window to a higher number, and clears the words that it reuses. */
function advance(window: Window, number: number): void {
  const from = Math.floor(window.highest / 32)
  const steps = Math.min(windowWords, Math.floor(number / 32) - from)
  for (let i = 1; i <= steps; i++) window.seen[(from + i) % windowWords] = 0
  window.highest = number
}
