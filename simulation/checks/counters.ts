import type { Check, CheckContext, ObservedPeer } from './checker.js'
import type { FindMissing } from './agreement.js'
import { PeerPairMap } from './pairs.js'

/** What each incarnation of a peer has added to a counter, by its name. */
export type Shares = ReadonlyMap<string, number>

/** The counter at a peer. Undefined: the peer has left, and no longer knows the others. */
export type ReadCounter = (observer: ObservedPeer) => Shares | undefined

/**
 * Checks a counter to which all peers add, never less than nothing: no share exceeds what was added, and none falls at
 * a peer that knew it.
 */
export class CountersCheck implements Check {
  readonly #context: CheckContext
  readonly #read: ReadCounter
  readonly #added = new Map<string, number>()
  /** The shares that each peer has read. */
  readonly #seen = new PeerPairMap<number>()

  constructor(context: CheckContext, read: ReadCounter) {
    this.#context = context
    this.#read = read
  }

  /** A peer has added to its share. */
  added(writer: ObservedPeer, share: string, amount: number): void {
    const sum = (this.#added.get(share) ?? 0) + amount
    this.#added.set(share, sum)
    this.#seen.set(writer, share, sum)
    this.onStep(writer)
  }

  onStep(observer: ObservedPeer): void {
    const shares = this.#read(observer)
    if (shares === undefined) return
    for (const [share, added] of this.#added) {
      const value = shares.get(share) ?? 0
      const seen = this.#seen.get(observer, share) ?? 0
      if (value < seen) this.#report('a counter never falls', observer, `${share}: at least ${seen}`, value)
      if (value > added) this.#report('nothing made up', observer, `${share}: at most ${added}`, value)
      if (value !== seen) this.#seen.set(observer, share, value)
    }
    for (const [share, value] of shares) {
      if (!this.#added.has(share)) this.#report('nothing made up', observer, `no share ${share}`, value)
    }
  }

  /** Other peers must reach the shares that a peer has now. */
  snapshot(peer: ObservedPeer): FindMissing {
    const shares = this.#read(peer) ?? []
    return (observer) => {
      for (const [share, value] of shares) {
        const seen = this.#seen.get(observer, share) ?? 0
        if (seen < value) return { expected: `${share}: ${value}`, found: String(seen) }
      }
      return undefined
    }
  }

  #report(invariant: string, observer: ObservedPeer, expected: string, found: number): void {
    this.#context.report(invariant, [observer.name], expected, String(found))
  }
}
