import type { ObservedPeer, ViolationReporter } from './checker.js'
import type { MissingDataFinder } from './agreement.js'
import { PeerPairMap } from './pairs.js'

/**
 * Checks that `join` and `leave` events alternate for each presence entry, and only occur for entries that were
 * tracked.
 */
export class PresenceCheck {
  readonly #reportViolation: ViolationReporter
  /** Whether each presence entry is currently in each peer's list. */
  readonly #isEntryListed = new PeerPairMap<boolean>()
  /** Maps each presence entry to the name of the peer that tracks it, or used to. */
  readonly #ownerByEntry = new Map<string, string>()

  constructor(report: ViolationReporter) {
    this.#reportViolation = report
  }

  /** Records that a peer started tracking an entry. */
  recordTrack(peer: ObservedPeer, entry: string): void {
    this.#ownerByEntry.set(entry, peer.name)
  }

  /** Records and checks a `join` or `leave` event that a peer's presence list emitted. */
  recordChange(observer: ObservedPeer, change: 'join' | 'leave', entry: string): void {
    const isListed = this.#isListed(observer, entry)
    if (isListed === (change === 'join')) {
      this.#report('join and leave alternate', observer, entry, isListed ? 'leave' : 'join', change)
    } else if (!this.#ownerByEntry.has(entry))
      this.#report('nothing made up', observer, entry, 'an entry of a peer', change)
    this.#isEntryListed.set(observer, entry, change === 'join')
  }

  /**
   * Takes a snapshot of a peer's own presence entries, and returns a function that checks whether another peer's list
   * matches it. Entries that change after the snapshot are ignored.
   */
  snapshot(peer: ObservedPeer): MissingDataFinder {
    const own = [...this.#ownerByEntry]
      .filter(([, owner]) => owner === peer.name)
      .map(([entry]) => ({ entry, isListed: this.#isListed(peer, entry) }))
    return (observer) => {
      for (const { entry, isListed } of own) {
        if (this.#isListed(peer, entry) !== isListed || this.#isListed(observer, entry) === isListed) continue
        return { expected: `${entry}: ${isListed ? 'join' : 'leave'}`, found: 'none' }
      }
      return undefined
    }
  }

  #isListed(observer: ObservedPeer, entry: string): boolean {
    return this.#isEntryListed.get(observer, entry) === true
  }

  #report(invariant: string, observer: ObservedPeer, entry: string, expected: string, found: string): void {
    this.#reportViolation(invariant, [observer.name], `${entry}: ${expected}`, found)
  }
}
