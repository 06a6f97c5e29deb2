import type { Check, CheckContext, ObservedPeer } from './checker.js'
import { Pairs } from './pairs.js'

/** Two peers that can reach each other without a break must agree within this time. */
export const agreeMaxMs = 15_000

/** What a peer knew at one moment. Returns something of that which an observer lacks now, if there is any. */
export type Knowledge = (observer: ObservedPeer) => { readonly expected: string; readonly found: string } | undefined

/** What {@link Agreement} reads of the run. */
export interface AgreementReadings {
  knowledgeOf(peer: ObservedPeer): Knowledge
  /** Whether two peers run and take part, and messages pass between them in both directions. */
  reach(one: ObservedPeer, other: ObservedPeer): boolean
}

/** What one peer knew at some time, and another did not. */
interface Debt {
  readonly epoch: number
  readonly sinceMs: number
  readonly knowledge: Knowledge
}

/** Checks that each peer learns in time what the peers know that it can reach, also while faults go on elsewhere. */
export class Agreement implements Check {
  readonly #context: CheckContext
  readonly #invariant: string
  readonly #readings: AgreementReadings
  readonly #debts = new Pairs<Debt>()

  constructor(context: CheckContext, invariant: string, readings: AgreementReadings) {
    this.#context = context
    this.#invariant = invariant
    this.#readings = readings
  }

  swept(up: readonly ObservedPeer[]): void {
    for (const other of up) {
      const knowledge = this.#readings.knowledgeOf(other)
      for (const observer of up) if (observer !== other) this.#compare(observer, other, knowledge)
    }
  }

  /** Notes what the observer lacks, and reports it if it still does after {@link agreeMaxMs}. */
  #compare(observer: ObservedPeer, other: ObservedPeer, knowledge: Knowledge): void {
    if (!this.#readings.reach(observer, other)) return this.#debts.delete(observer, other.name)
    const nowMs = this.#context.nowMs()
    const debt = this.#debts.get(observer, other.name)
    const lack = debt?.epoch === other.epoch ? debt.knowledge(observer) : undefined
    if (debt !== undefined && lack !== undefined) {
      if (nowMs - debt.sinceMs <= agreeMaxMs) return
      const expected = `${lack.expected}, known since ${debt.sinceMs} ms`
      this.#context.report(this.#invariant, [observer.name, other.name], expected, lack.found)
    }
    if (knowledge(observer) === undefined) this.#debts.delete(observer, other.name)
    else this.#debts.set(observer, other.name, { epoch: other.epoch, sinceMs: nowMs, knowledge })
  }
}
