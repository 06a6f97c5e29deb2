import type { Check, CheckContext, ObservedPeer } from './checker.js'
import { PeerPairMap } from './pairs.js'

/** If two peers stay connected, each must receive the other's data within this time. */
export const agreementTimeoutMs = 15_000

/**
 * Compares a peer's data with a snapshot of another peer's data. Returns a description of an item that the first peer
 * is missing, or undefined if it has everything.
 */
export type MissingDataFinder = (
  observer: ObservedPeer,
) => { readonly expected: string; readonly found: string } | undefined

/** Gives {@link AgreementCheck} access to the peers' data and connectivity. */
export interface AgreementSource {
  snapshot(peer: ObservedPeer): MissingDataFinder
  /** Whether both peers are running cluster members, and messages can pass between them in both directions. */
  canCommunicate(one: ObservedPeer, other: ObservedPeer): boolean
}

/** Data that one peer had at `sinceMs`, and that another peer has yet to receive. */
interface PendingSync {
  readonly epoch: number
  readonly sinceMs: number
  readonly findMissing: MissingDataFinder
}

/** Checks that each peer receives the data of all reachable peers in time, even during faults on other links. */
export class AgreementCheck implements Check {
  readonly #context: CheckContext
  readonly #invariant: string
  readonly #source: AgreementSource
  readonly #pending = new PeerPairMap<PendingSync>()

  constructor(context: CheckContext, invariant: string, source: AgreementSource) {
    this.#context = context
    this.#invariant = invariant
    this.#source = source
  }

  onSweep(up: readonly ObservedPeer[]): void {
    for (const other of up) {
      const findMissing = this.#source.snapshot(other)
      for (const observer of up) if (observer !== other) this.#compare(observer, other, findMissing)
    }
  }

  /**
   * Records which of `other`'s data `observer` is missing, and reports a violation if that data hasn't arrived after
   * {@link agreementTimeoutMs}.
   */
  #compare(observer: ObservedPeer, other: ObservedPeer, findMissing: MissingDataFinder): void {
    if (!this.#source.canCommunicate(observer, other)) return this.#pending.delete(observer, other.name)
    const nowMs = this.#context.nowMs()
    const pending = this.#pending.get(observer, other.name)
    const missing = pending?.epoch === other.epoch ? pending.findMissing(observer) : undefined
    if (pending !== undefined && missing !== undefined) {
      if (nowMs - pending.sinceMs <= agreementTimeoutMs) return
      const expected = `${missing.expected}, known since ${pending.sinceMs} ms`
      this.#context.report(this.#invariant, [observer.name, other.name], expected, missing.found)
    }
    if (findMissing(observer) === undefined) this.#pending.delete(observer, other.name)
    else this.#pending.set(observer, other.name, { epoch: other.epoch, sinceMs: nowMs, findMissing })
  }
}
