/**
 * Checks whether the history of a register is linearizable, using Wing and Gong's algorithm with Lowe's memoization.
 */

/** An operation that atomically read `found` and left `left` in the register, at some time between `from` and `to`. */
export interface Operation {
  readonly id: number
  readonly from: number
  /** Infinity if the operation may never have taken effect. */
  readonly to: number
  /** If `to` is Infinity, the latest time at which the operation could have taken effect. */
  readonly until?: number
  /** NaN for a write that replaces any value. */
  readonly found: number
  readonly left: number
}

/**
 * The point where the longest valid ordering gets stuck: the register's value, and the earliest-ending operation that
 * can't come next.
 */
export interface DeadEnd {
  readonly value: number
  readonly operation: Operation
}

/**
 * A partial ordering: the resulting value, the earliest time that it can end, and the remaining operations sorted by
 * `to`.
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
export function findDeadEnd(operations: readonly Operation[]): DeadEnd | undefined {
  const visited = new Set<string>()
  const open: PartialOrdering[] = [{ value: 0, now: 0, rest: operations.toSorted((a, b) => a.to - b.to || 0) }]
  let furthest: DeadEnd | undefined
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
 * Applies all reads of the current value. This never rules out an ordering, unless another operation must come first.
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
