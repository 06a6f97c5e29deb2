/**
 * Checks whether the history of a register is linearizable, using Wing and Gong's algorithm with Lowe's memoization.
 */

/**
 * An atomic operation on the register, at some time between `from` and `to`. `found` is the value before it, and `left`
 * is the value after it.
 */
export interface Operation {
  readonly id: number
  readonly from: number
  /** When the operation finished, or Infinity if it might never have taken effect. */
  readonly to: number
  /** If `to` is Infinity, the latest time at which the operation could have taken effect. */
  readonly until?: number
  /** The value that the operation read, or NaN for a write that replaces any value. */
  readonly found: number
  readonly left: number
}

/**
 * Describes why a history isn't linearizable. `value` is the register's value after the longest valid ordering.
 * `operation` is the earliest-ending operation that couldn't be appended to that ordering.
 */
export interface LinearizationFailure {
  readonly value: number
  readonly operation: Operation
}

/**
 * A prefix of a candidate ordering of the operations. `value` is the register's value after the prefix, and `now` is
 * the earliest time at which the prefix can end. `rest` lists the remaining operations, sorted by `to`.
 */
interface PartialOrdering {
  readonly value: number
  readonly now: number
  readonly rest: readonly Operation[]
}

/**
 * Returns undefined if the operations are linearizable, or otherwise where the search got stuck. The register starts at
 * 0.
 */
export function findLinearizationFailure(operations: readonly Operation[]): LinearizationFailure | undefined {
  const visited = new Set<string>()
  const open: PartialOrdering[] = [{ value: 0, now: 0, rest: operations.toSorted((a, b) => a.to - b.to || 0) }]
  let furthest: LinearizationFailure | undefined
  for (let prefix = open.pop(); prefix !== undefined; prefix = open.pop()) {
    const { value, now, rest } = applyReads(prefix)
    const [first] = rest
    if (first === undefined || first.to === Infinity) return undefined
    if (furthest === undefined || first.to > furthest.operation.to) furthest = { value, operation: first }
    const name = `${value} ${now} ${rest.map(({ id }) => id).join()}`
    if (visited.has(name)) continue
    visited.add(name)
    // Push in reverse, so that the operation that ends first is tried first.
    for (const next of rest.toReversed()) {
      if ((next.found !== value && !Number.isNaN(next.found)) || next.from > first.to) continue
      open.push(applyOperations({ value: next.left, now, rest }, [next]))
    }
  }
  return furthest
}

/**
 * Adds all reads of the current value to the ordering, except those that must follow another operation. Adding them
 * early is safe, because reads don't change the value.
 */
function applyReads(prefix: PartialOrdering): PartialOrdering {
  const { value, rest } = prefix
  const isRead = ({ found, left }: Operation): boolean => found === value && left === value
  const limit = rest.reduce(
    (earliest, each) => (isRead(each) ? earliest : Math.min(earliest, latestPossibleTime(each))),
    Infinity,
  )
  return applyOperations(
    prefix,
    rest.filter((each) => isRead(each) && each.from <= limit),
  )
}

function applyOperations({ value, now: before, rest }: PartialOrdering, done: readonly Operation[]): PartialOrdering {
  const now = done.reduce((latest, { from }) => Math.max(latest, from), before)
  const isDone = new Set(done)
  return { value, now, rest: rest.filter((each) => !isDone.has(each) && latestPossibleTime(each) >= now) }
}

function latestPossibleTime({ to, until = Infinity }: Operation): number {
  return to < Infinity ? to : until
}
