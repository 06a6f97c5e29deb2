import { getFailureInfo, markUnsent } from '../failures.js'
import { maxResultBytes, maxRows, maxArgumentBytes } from './sql/define.js'
import { realClock } from './timers.js'

/** Approximate size of the JSON syntax that each item adds to a statement, in bytes. */
const itemOverheadBytes = 128

/** An engine call that is waiting to be sent in a SQL statement, or for its result. */
export interface PendingCall<Item, Result> {
  readonly item: Item
  /** How many bytes the call adds to a statement. */
  readonly bytes: number
  readonly resolve: (result: Result) => void
  readonly reject: (error: unknown) => void
}

/**
 * Queues calls so that several of them can share one SQL statement. The queue's length is bounded by the number of
 * concurrent calls.
 */
export class CallQueue<Item, Result> {
  #waiting: PendingCall<Item, Result>[] = []

  get isEmpty(): boolean {
    return this.#waiting.length === 0
  }

  /**
   * Queues a call, and resolves to its result.
   *
   * @param size the size of the item's binary data in bytes, which is sent as hex
   */
  add(item: Item, size = 0): Promise<Result> {
    const bytes = itemOverheadBytes + 2 * size
    return new Promise((resolve, reject) => this.#waiting.push({ item, bytes, resolve, reject }))
  }

  /**
   * Removes and returns as many of the oldest calls as fit in a statement.
   *
   * @param keyOf returns a call's key. A call with the same key as an earlier one waits for a later statement.
   */
  take(keyOf?: (item: Item) => string): PendingCall<Item, Result>[] {
    const taken: PendingCall<Item, Result>[] = []
    const skipped: PendingCall<Item, Result>[] = []
    const keys = keyOf && new Set<string>()
    let bytes = 0
    for (const call of this.#waiting) {
      if (taken.length + skipped.length === maxRows || (bytes > 0 && bytes + call.bytes > maxArgumentBytes)) break
      const isDuplicate = keyOf !== undefined && keys?.size === keys?.add(keyOf(call.item)).size
      if (isDuplicate) skipped.push(call)
      else taken.push(call)
      bytes += call.bytes
    }
    this.#waiting.splice(0, taken.length + skipped.length, ...skipped)
    return taken
  }

  /** Puts calls that a statement didn't handle back at the front of the queue. */
  putBack(calls: readonly PendingCall<Item, Result>[]): void {
    this.#waiting.unshift(...calls)
  }

  /**
   * Rejects the calls of a failed statement. It also rejects the calls that are still queued, which would otherwise
   * wait for another timeout. After a transient failure, calls that weren't sent stay queued instead.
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

/** Returns the first `count` items, without iterating over the rest. */
export function takeFirst<Item>(items: Iterable<Item>, count: number): Item[] {
  const first: Item[] = []
  for (const item of items) if (first.push(item) === count) break
  return first
}

/**
 * Creates a function that batches its calls into statements, and runs one statement at a time. A call can specify a
 * group. If the calls don't fit in one statement, the groups are served round-robin, so that one group's backlog
 * doesn't delay the others.
 *
 * @param run resolves to the results for the first items. Any remaining items go into a later statement.
 */
export function createBatchedFunction<Item, Result>(
  run: (items: Item[]) => Promise<Result[]>,
): (item: Item, size?: number, group?: string) => Promise<Result> {
  /** The queue for each group of calls, in round-robin order. A group stays in the map while its statement runs. */
  const groups = new Map<string, CallQueue<Item, Result>>()

  const runOne = async (): Promise<void> => {
    const parts: { group: string; calls: CallQueue<Item, Result>; taken: PendingCall<Item, Result>[] }[] = []
    const items: Item[] = []
    let bytes = 0
    for (const [group, calls] of groups) {
      if (items.length >= maxRows || bytes >= maxResultBytes) break
      const taken = calls.take()
      parts.push({ group, calls, taken })
      for (const call of taken) {
        items.push(call.item)
        bytes += call.bytes
      }
    }
    try {
      const results = await run(items)
      let next = 0
      for (const { group, calls, taken } of parts) {
        const handled = Math.min(taken.length, results.length - next)
        for (let at = 0; at < handled; at++) taken[at]?.resolve(results[next++] as Result)
        if (handled < taken.length) calls.putBack(taken.slice(handled))
        if (handled > 0) groups.delete(group)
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
    if (!isRunning) realClock.soon(() => void runAll())
    isRunning = true
    const calls = groups.get(group) ?? new CallQueue<Item, Result>()
    groups.set(group, calls)
    return calls.add(item, size)
  }
}
