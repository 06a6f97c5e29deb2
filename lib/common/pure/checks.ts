/**
 * The switch for self-check mode, which applies to all peers in the process. In this mode, data structures verify their
 * invariants and scratch memory is overwritten after each use. Tests and randomized simulations enable it. It doesn't
 * affect the results of a correct program.
 */
export const checks = { isOn: false }

/**
 * Throws on a broken invariant, before the damage can spread to other peers. Input must never be able to trigger this:
 * invalid messages throw `Malformed`, and invalid arguments throw a `TelepathineError`.
 */
export function assert(holds: boolean, invariant: string): asserts holds {
  if (!holds) throw new Error(`bug in telepathine, broken invariant: ${invariant}`)
}

/** A data structure that can verify its own invariants in self-check mode. */
export interface SelfChecking {
  changesUntilCheck: number
  /**
   * Verifies all invariants without modifying anything.
   *
   * @returns the number of items examined
   */
  check(): number
}

/**
 * Call this after each complete change to a data structure. In self-check mode, it verifies the invariants. Larger
 * structures are verified less often, so that the amortized cost per change is constant.
 */
export function checkAfterChange(table: SelfChecking): void {
  if (checks.isOn && --table.changesUntilCheck < 0) table.changesUntilCheck = table.check()
}
