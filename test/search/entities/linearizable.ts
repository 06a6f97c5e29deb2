/** Decides whether the history of one register is linearizable, by the search of Wing and Gong with Lowe's memo. */

/** An operation that found one value and left another, at one moment between `from` and `to`. */
export interface Operation {
  readonly id: number
  readonly from: number
  /** Infinity if it may never have happened. */
  readonly to: number
  /** For one that may never have happened: when it no longer can. */
  readonly until?: number
  /** NaN for a write that replaces any value. */
  readonly found: number
  readonly left: number
}

/** Where the longest order ends: the value there, and the operation that ends first and cannot follow. */
export interface DeadEnd {
  readonly value: number
  readonly operation: Operation
}

/** The beginning of an order: the value after it, the earliest time of its end, and what is left, sorted by `to`. */
interface Prefix {
  readonly value: number
  readonly now: number
  readonly rest: readonly Operation[]
}

/** The register begins with 0. Returns undefined if some order explains all operations. */
export function findDeadEnd(operations: readonly Operation[]): DeadEnd | undefined {
  const visited = new Set<string>()
  const open: Prefix[] = [{ value: 0, now: 0, rest: operations.toSorted((a, b) => a.to - b.to || 0) }]
  let furthest: DeadEnd | undefined
  for (let prefix = open.pop(); prefix !== undefined; prefix = open.pop()) {
    const { value, now, rest } = applyReads(prefix)
    const [first] = rest
    if (first === undefined || first.to === Infinity) return undefined
    if (furthest === undefined || first.to > furthest.operation.to) furthest = { value, operation: first }
    const name = `${value} ${now} ${rest.map(({ id }) => id).join()}`
    if (visited.has(name)) continue
    visited.add(name)
    // the one that ends first is tried first
    for (const next of rest.toReversed()) {
      if ((next.found !== value && !Number.isNaN(next.found)) || next.from > first.to) continue
      open.push(applyOperations({ value: next.left, now, rest }, [next]))
    }
  }
  return furthest
}

/** A read of the present value harms no order, unless another operation would have to come before it. */
function applyReads(prefix: Prefix): Prefix {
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

function applyOperations({ value, now: before, rest }: Prefix, done: readonly Operation[]): Prefix {
  const now = done.reduce((latest, { from }) => Math.max(latest, from), before)
  const isDone = new Set(done)
  return { value, now, rest: rest.filter((each) => !isDone.has(each) && latestPossibleTime(each) >= now) }
}

function latestPossibleTime({ to, until = Infinity }: Operation): number {
  return to < Infinity ? to : until
}
