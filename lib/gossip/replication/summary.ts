import { mix32 } from '../../common/pure/hash.js'
import type { Member } from '../membership/member.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'

/**
 * A single number that summarizes the state of all members: the sum of a hash of each member's ID, version and
 * liveness. Peers with equal summaries have the same state, and need no exchange.
 *
 * Only changed members are rehashed. Recent values are remembered, because a peer that reports one of them is merely
 * behind, whereas an unknown value means that this peer is missing something.
 */
export class Summary {
  /** The latest result of `value`. */
  #value = 0
  /** Whether any member has changed since `#value` was computed. */
  #isStale = false
  readonly #staleMembers = new Set<Member>()
  #hashLowBits = 0
  #hashHighBits = 0
  readonly #history: number[] = []
  #nextHistoryIndex = 0

  /** Call this when a member's version or liveness changes, or when digests start or stop including it. */
  invalidate(member: Member): void {
    this.#staleMembers.add(member)
    this.#isStale = true
  }

  /** Returns the summary, from 0 to 2^48 - 1. `isIncluded` selects the members that it covers. */
  value(isIncluded: (member: Member, now: number) => boolean, now = 0): number {
    if (!this.#isStale) return this.#value
    for (const member of this.#staleMembers) {
      this.#applyHash(member, member.summaryState, -1)
      member.summaryState = isIncluded(member, now) ? member.maxVersion * 2 + (member.isLive ? 1 : 0) : 0
      this.#applyHash(member, member.summaryState, 1)
    }
    this.#staleMembers.clear()
    this.#isStale = false
    this.#value = this.#hashHighBits * 0x1_0000_0000 + this.#hashLowBits
    this.#addToHistory()
    return this.#value
  }

  /** Whether this peer's summary recently had this value. */
  wasRecent(value: number): boolean {
    return this.#history.includes(value)
  }

  #applyHash(member: Member, summaryState: number, sign: 1 | -1): void {
    if (summaryState === 0) return
    const { id } = member.identity
    const low = mix32((id >>> 0) ^ mix32(summaryState >>> 0) ^ Math.floor(summaryState / 0x1_0000_0000))
    const high = mix32(low ^ Math.floor(id / 0x1_0000_0000)) & 0xffff
    this.#hashLowBits = (this.#hashLowBits + sign * low) >>> 0
    this.#hashHighBits = (this.#hashHighBits + sign * high) & 0xffff
  }

  #addToHistory(): void {
    const { maxSummaries } = thresholds
    if (this.#value === this.#history[(this.#nextHistoryIndex + maxSummaries - 1) % maxSummaries]) return
    if (this.#nextHistoryIndex < this.#history.length) thresholdHits.maxSummaries++
    this.#history[this.#nextHistoryIndex] = this.#value
    this.#nextHistoryIndex = (this.#nextHistoryIndex + 1) % maxSummaries
  }
}

/** Returns the version of a member's log that the latest summary includes. */
export function getSummarizedVersion({ summaryState }: Member): number {
  return Math.floor(summaryState / 2)
}
