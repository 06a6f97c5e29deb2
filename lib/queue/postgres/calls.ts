import { getFailureInfo, markUnsent } from '../failures.js'
import { maxResultBytes, maxRows, maxArgumentBytes } from './sql/define.js'

/** Approximate size of the JSON around the bytes of an item. */
const itemOverheadBytes = 128

/** A call of the engine that waits for its statement. */
export interface PendingCall<Item, Result> {
  readonly item: Item
  /** The size that the call adds to a statement. */
  readonly bytes: number
  readonly resolve: (result: Result) => void
  readonly reject: (error: unknown) => void
}

/** Calls that will share a statement. Bounded by what the callers request at a time. */
export class CallQueue<Item, Result> {
  #waiting: PendingCall<Item, Result>[] = []

  get isEmpty(): boolean {
    return this.#waiting.length === 0
  }

  /** @param size the bytes in the item, which travel as hex */
  add(item: Item, size = 0): Promise<Result> {
    const bytes = itemOverheadBytes + 2 * size
    return new Promise((resolve, reject) => this.#waiting.push({ item, bytes, resolve, reject }))
  }

  /**
   * Removes the oldest calls, as many as fit into a statement.
   *
   * @param keyOf a call that repeats an earlier call's key waits for a later statement
   */
  take(keyOf?: (item: Item) => string): PendingCall<Item, Result>[] {
    const taken: PendingCall<Item, Result>[] = []
    const skipped: PendingCall<Item, Result>[] = []
    const keys = new Set<string | undefined>()
    let bytes = 0
    for (const call of this.#waiting) {
      if (taken.length + skipped.length === maxRows || (bytes > 0 && bytes + call.bytes > maxArgumentBytes)) break
      const isDuplicate = keyOf !== undefined && keys.size === keys.add(keyOf(call.item)).size
      if (isDuplicate) skipped.push(call)
      else taken.push(call)
      bytes += call.bytes
    }
    this.#waiting.splice(0, taken.length + skipped.length, ...skipped)
    return taken
  }

  /** Returns calls that a statement has not answered. */
  putBack(calls: readonly PendingCall<Item, Result>[]): void {
    this.#waiting.unshift(...calls)
  }

  /**
   * Rejects the calls of a failed statement, and the waiting calls, which would otherwise sit out another timeout.
   * After a transient failure, the calls that were not sent stay.
   */
  fail(taken: readonly PendingCall<Item, Result>[], error: unknown): void {
    const { isUnsent, isTransient } = getFailureInfo(error)
    if (isUnsent && isTransient) return this.putBack(taken)
    for (const { reject } of taken) reject(error)
    if (isTransient) return
    const forWaiting = markUnsent(error)
    for (const { reject } of this.#waiting.splice(0)) reject(forWaiting)
  }
}

/** The first `count` items, without iterating over the rest. */
export function takeFirst<Item>(items: Iterable<Item>, count: number): Item[] {
  const first: Item[] = []
  for (const item of items) if (first.push(item) === count) break
  return first
}

/**
 * Makes a function whose calls share statements, one statement at a time. A call may name a group. If the calls do not
 * fit into one statement, the groups take turns, so the backlog of one group does not hold up the others.
 *
 * @param run resolves to the results of the first items. The others go into a later statement
 */
export function batched<Item, Result>(
  run: (items: Item[]) => Promise<Result[]>,
): (item: Item, size?: number, group?: string) => Promise<Result> {
  /** The groups, in the order of their turns. A group stays here while its statement runs. */
  const groups = new Map<string, CallQueue<Item, Result>>()

  const runOne = async (): Promise<void> => {
    const parts: { group: string; calls: CallQueue<Item, Result>; taken: PendingCall<Item, Result>[] }[] = []
    let [rows, bytes] = [0, 0]
    for (const [group, calls] of groups) {
      if (rows >= maxRows || bytes >= maxResultBytes) break
      const taken = calls.take()
      parts.push({ group, calls, taken })
      rows += taken.length
      for (const call of taken) bytes += call.bytes
    }
    try {
      const results = await run(parts.flatMap(({ taken }) => taken.map(({ item }) => item)))
      for (const { group, calls, taken } of parts) {
        const own = results.splice(0, taken.length)
        own.forEach((result, at) => taken[at]?.resolve(result))
        calls.putBack(taken.slice(own.length))
        if (own.length > 0) groups.delete(group)
        if (!calls.isEmpty) groups.set(group, calls)
      }
    } catch (error) {
      const sent = new Map(parts.map(({ group, taken }) => [group, taken]))
      for (const [group, calls] of groups) {
        calls.fail(sent.get(group) ?? [], error)
        if (calls.isEmpty) groups.delete(group)
      }
    }
  }
  const runAll = async (): Promise<void> => {
    while (groups.size > 0) await runOne()
    isRunning = false
  }

  let isRunning = false
  return (item, size, group = '') => {
    if (!isRunning) setImmediate(() => void runAll())
    isRunning = true
    const calls = groups.get(group) ?? new CallQueue<Item, Result>()
    groups.set(group, calls)
    return calls.add(item, size)
  }
}
