import type { Check, CheckContext, ObservedPeer } from './checker.js'
import type { MissingDataFinder } from './agreement.js'
import { PeerPairMap } from './pairs.js'

/** The amount that each peer incarnation has added to a counter, by share name. */
export type Shares = ReadonlyMap<string, number>

/** Reads a peer's copy of the counter. Returns undefined if the peer has left and no longer knows the other peers. */
export type CounterReader = (observer: ObservedPeer) => Shares | undefined

/**
 * Checks a counter to which all peers add non-negative amounts. A share must never exceed the amount that was added to
 * it, and no peer may see a share decrease.
 */
export class CountersCheck implements Check {
  readonly #context: CheckContext
  readonly #read: CounterReader
  readonly #totalsByShare = new Map<string, number>()
  /** The last value that each peer read for each share. */
  readonly #lastReadShares = new PeerPairMap<number>()

  constructor(context: CheckContext, read: CounterReader) {
    this.#context = context
    this.#read = read
  }

  /** Records that a peer added `amount` to its share. */
  recordAddition(writer: ObservedPeer, share: string, amount: number): void {
    const sum = (this.#totalsByShare.get(share) ?? 0) + amount
    this.#totalsByShare.set(share, sum)
    this.#lastReadShares.set(writer, share, sum)
    this.onStep(writer)
  }

  onStep(observer: ObservedPeer): void {
    const shares = this.#read(observer)
    if (shares === undefined) return
    for (const [share, added] of this.#totalsByShare) {
      const value = shares.get(share) ?? 0
      const seen = this.#lastReadShares.get(observer, share) ?? 0
      if (value < seen) this.#report('a counter never falls', observer, `${share}: at least ${seen}`, value)
      if (value > added) this.#report('nothing made up', observer, `${share}: at most ${added}`, value)
      if (value !== seen) this.#lastReadShares.set(observer, share, value)
    }
    for (const [share, value] of shares) {
      if (!this.#totalsByShare.has(share)) this.#report('nothing made up', observer, `no share ${share}`, value)
    }
  }

  /**
   * Captures a peer's current counter shares, and returns a function that checks whether another peer has caught up
   * with them.
   */
  snapshot(peer: ObservedPeer): MissingDataFinder {
    const shares = this.#read(peer) ?? []
    return (observer) => {
      for (const [share, value] of shares) {
        const seen = this.#lastReadShares.get(observer, share) ?? 0
        if (seen < value) return { expected: `${share}: ${value}`, found: String(seen) }
      }
      return undefined
    }
  }

  #report(invariant: string, observer: ObservedPeer, expected: string, found: number): void {
    this.#context.report(invariant, [observer.name], expected, String(found))
  }
}
