import { type Call, Calls } from './calls.js'
import { bytesMax, rowsMax } from './sql/define.js'

/**
 * Like `batched`, for calls in groups. Calls of all groups share a statement. If they do not fit, the groups take
 * turns, so the backlog of one group does not hold up the others.
 *
 * @param run resolves to the results of the first items. The others go into a later statement
 */
export function batchedInTurns<Item, Result>(
  run: (items: Item[]) => Promise<Result[]>,
): (group: string, item: Item, bytes: number) => Promise<Result> {
  /** The groups, in the order of their turns. A group stays here while its statement runs. */
  const groups = new Map<string, Calls<Item, Result>>()

  const runOne = async (): Promise<void> => {
    const parts: { group: string; calls: Calls<Item, Result>; taken: Call<Item, Result>[] }[] = []
    let [rows, bytes] = [0, 0]
    for (const [group, calls] of groups) {
      if (rows >= rowsMax || bytes >= bytesMax) break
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
  return (group, item, bytes) => {
    if (!isRunning) setImmediate(() => void runAll())
    isRunning = true
    const calls = groups.get(group) ?? new Calls<Item, Result>()
    groups.set(group, calls)
    return calls.add(item, bytes)
  }
}
