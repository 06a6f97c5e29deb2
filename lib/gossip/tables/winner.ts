/**
 * Decides which of two writes to the same key wins. The first of these rules that distinguishes them applies:
 *
 * 1. The higher timestamp wins. Timestamps come from the writer's `HybridLogicalClock`.
 * 2. A deletion wins over a value.
 * 3. The longer value wins, and then the bytewise greater one.
 * 4. The author with the lower name wins.
 *
 * This is a total order, so all peers pick the same winner regardless of the order in which the writes arrive. An
 * expired value is treated as a deletion with the same timestamp. `Table.merge` stores the winner.
 */
import { RecordFlag, readFlags, recordHeaderBytes, readTimestamp } from './record.js'

/** A record as a range of bytes; see `record.ts`. */
export interface RecordRange {
  readonly source: Uint8Array
  readonly start: number
  readonly end: number
}

export interface ComparableWrite extends RecordRange {
  readonly author: { readonly name: string }
}

/** Returns a positive number if `a` wins, a negative number if `b` wins, or 0 if they are copies of the same write. */
export function compareWrites(a: ComparableWrite, b: ComparableWrite): number {
  return compareRecords(a, b) || (a.author.name === b.author.name ? 0 : a.author.name < b.author.name ? 1 : -1)
}

/** Like {@link compareWrites}, but ignores the authors. */
export function compareRecords(a: RecordRange, b: RecordRange): number {
  const length = a.end - a.start
  let order =
    readTimestamp(a.source, a.start) - readTimestamp(b.source, b.start) ||
    (readFlags(a.source, a.start) & RecordFlag.deleted) - (readFlags(b.source, b.start) & RecordFlag.deleted) ||
    length - (b.end - b.start)
  for (let i = recordHeaderBytes; order === 0 && i < length; i++) {
    order = (a.source[a.start + i] as number) - (b.source[b.start + i] as number)
  }
  return order
}
