import type { Check, CheckContext, ObservedPeer } from './checker.js'
import { PeerPairMap } from './pairs.js'

/** Two peers that can reach each other without a break must agree within this time. */
export const agreementTimeoutMs = 15_000

/** What a peer knew at one moment. Returns something of that which an observer lacks now, if there is any. */
export type FindMissing = (observer: ObservedPeer) => { readonly expected: string; readonly found: string } | undefined

/** What {@link Agreement} reads of the run. */
export interface AgreementSource {
  snapshot(peer: ObservedPeer): FindMissing
  /** Whether two peers run and take part, and messages pass between them in both directions. */
  canCommunicate(one: ObservedPeer, other: ObservedPeer): boolean
}

/** What one peer knew at some time, and another did not. */
interface PendingSync {
  readonly epoch: number
  readonly sinceMs: number
  readonly findMissing: FindMissing
}

/** Checks that each peer learns in time what the peers know that it can reach, also while faults go on elsewhere. */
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

  /** Notes what the observer lacks, and reports it if it still does after {@link agreeMaxMs}. */
  #compare(observer: ObservedPeer, other: ObservedPeer, findMissing: FindMissing): void {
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
