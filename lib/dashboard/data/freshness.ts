/** A message that was delayed by more than this is not current. */
const maxLagMs = 3_000
/** How fast the browser's clock can drift from the peer's without being mistaken for a delay. */
const maxDriftRatio = 0.001

/**
 * Tracks how old the feed's data is. A message's delay is measured against the fastest message on its connection, so
 * the two clocks needn't agree.
 */
export class Freshness {
  /** The smallest difference between a message's arrival and its timestamp. */
  #offsetMs = 0
  /** When the last message was sent, on the peer's clock and on the browser's. */
  #sentAt = 0
  #sentAtLocally = 0

  /** The age of the last message. */
  get ageMs(): number {
    return Math.max(0, Date.now() - this.#sentAtLocally)
  }

  /** The current time on the peer's clock, as Unix time in ms. */
  get peerTime(): number {
    return this.#sentAt + this.ageMs
  }

  /** Records the timestamp of a message that has just arrived. Returns whether the message is current. */
  record(sentAt: number, isFirst: boolean): boolean {
    const offsetMs = performance.now() - sentAt
    const elapsedMs = sentAt - this.#sentAt
    // Time only runs backward if the peer's clock was reset.
    const baseMs = isFirst || elapsedMs < 0 ? offsetMs : this.#offsetMs + elapsedMs * maxDriftRatio
    this.#offsetMs = Math.min(baseMs, offsetMs)
    const lagMs = offsetMs - this.#offsetMs
    this.#sentAt = sentAt
    this.#sentAtLocally = Date.now() - lagMs
    return lagMs <= maxLagMs
  }
}
