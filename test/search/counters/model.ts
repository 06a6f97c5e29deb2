/**
 * Gives each increment of a counter its own bit, so that a total shows exactly which increments it contains. A deletion
 * must remove the bits that its peer read just before, and no others.
 */
import type { RuleCheck } from '../findings.js'
import type { Rule } from './rules.js'

/** Totals stay exact in a double. */
const maxBit = 1n << 52n

/** Sets of increments, as bit masks. */
export interface Writes {
  added: bigint
  deleted: bigint
}

export class CounterHistory {
  /** All writes, including those that a crash might have lost. */
  readonly #all: Writes = { added: 0n, deleted: 0n }
  /** The writes that can no longer be lost. */
  readonly #confirmed: Writes = { added: 0n, deleted: 0n }
  /** Every other bit stays unused, so that subtracting an amount twice produces an impossible total. */
  #nextBit = 1n
  readonly #name: string
  readonly #check: (rule: Rule, holds: boolean, message: () => string) => void

  constructor(name: string, check: RuleCheck<Rule>, now: () => number) {
    this.#name = name
    this.#check = (rule, holds, message) => check(rule, holds, now(), message)
  }

  get isFull(): boolean {
    return this.#nextBit > maxBit
  }

  /** Records an increment in `own`, and returns its amount. */
  add(own: Writes): number {
    const bit = this.#nextBit
    this.#nextBit <<= 2n
    for (const writes of [own, this.#all]) writes.added |= bit
    return Number(bit)
  }

  /** Records in `own` that a peer deleted the counter when it read `value`. */
  delete(own: Writes, value: number): void {
    for (const writes of [own, this.#all]) writes.deleted |= BigInt(value)
  }

  confirm({ added, deleted }: Writes): void {
    this.#confirmed.added |= added
    this.#confirmed.deleted |= deleted
  }

  /** Checks what all peers read once the cluster has settled. */
  checkSettled(values: ReadonlyMap<string, number>): void {
    const disagreement = (): string => `${this.#name} is ${JSON.stringify(Object.fromEntries(values))}`
    this.#check('agrees', new Set(values.values()).size <= 1, disagreement)
    for (const [reader, value] of values) this.checkRead(reader, value, this.#confirmed)
  }

  /** Checks a total that a process reads, given the writes that it must know. */
  checkRead(reader: string, value: number, known: Writes): void {
    const describe = (problem: string, bits: bigint) => (): string =>
      `${reader} reads ${value} from ${this.#name}, which ${problem} ${bits}`
    const bits = BigInt(value)
    const unknown = bits & ~this.#all.added
    this.#check('realIncrements', unknown === 0n, describe('is not a sum of the bits in', this.#all.added))
    if (unknown !== 0n) return
    const [returned, lost] = [bits & known.deleted, known.added & ~this.#all.deleted & ~bits]
    this.#check('staysDeleted', returned === 0n, describe('includes the deleted', returned))
    this.#check('keepsUnseen', lost === 0n, describe('lacks', lost))
  }
}
