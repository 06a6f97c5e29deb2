/**
 * Decides which of two writes to one key of a map wins. The first difference in this list counts:
 *
 *     1. The higher stamp wins. Stamps come from the writer's clock; see `lib/peer/hybrid-logical-clock.ts`.
 *     2. A deletion wins over a value.
 *     3. The longer value wins, then the one with the higher bytes.
 *     4. The author with the lower name wins.
 *
 * The order is total, so all peers choose alike, in whatever order the writes arrive. A value that has expired takes
 * part as a deletion with the same stamp. `Table.merge` stores the winner.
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

/** Above 0: `a` wins; below 0: `b` wins; 0: they are copies of one write. */
export function compareWrites(a: ComparableWrite, b: ComparableWrite): number {
  return compareRecords(a, b) || (a.author.name === b.author.name ? 0 : a.author.name < b.author.name ? 1 : -1)
}

/** The same without the authors. */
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
