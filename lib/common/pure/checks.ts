/**
 * The self-check mode, for all peers of the process: tables verify all their invariants, and scratch memory is
 * overwritten after each use. Tests and the random search turn it on. It changes no result of a correct program.
 */
export const checks = { isOn: false }

/**
 * Stops at a broken invariant, before it can spread to other peers. No input may be able to break one: invalid
 * messages throw `Malformed`, and invalid arguments a `TelepathineError`.
 */
export function assert(holds: boolean, invariant: string): asserts holds {
  if (!holds) throw new Error(`bug in telepathine, broken invariant: ${invariant}`)
}

/** A table that can verify its invariants. */
export interface CheckedTable {
  changesUntilCheck: number
  /**
   * Verifies all invariants, and changes nothing.
   *
   * @returns the number of items that it had to look at
   */
  check(): number
}

/**
 * Called after each complete change of a table. In the self-check mode it checks the table, the more rarely the larger
 * that is, so that the cost for each change stays constant.
 */
export function checkAfterChange(table: CheckedTable): void {
  if (checks.isOn && --table.changesUntilCheck < 0) table.changesUntilCheck = table.check()
}
