/**
 * Decides which of two writes to one key of a map wins. The first difference in this list counts:
 *
 *     1. The higher stamp wins. Stamps come from the writer's clock; see `lib/peer/stamps.ts`.
 *     2. A deletion wins over a value.
 *     3. The longer value wins, then the one with the higher bytes.
 *     4. The author with the lower name wins.
 *
 * The order is total, so all peers choose alike, in whatever order the writes arrive. A value that has expired takes
 * part as a deletion with the same stamp. `Table.merge` stores the winner.
 */
import { Flag, flagsOf, headBytes, stampOf } from './record.js'

/** A record as a range of bytes; see `record.ts`. */
export interface RecordRange {
  readonly source: Uint8Array
  readonly start: number
  readonly end: number
}

export interface Contender extends RecordRange {
  readonly author: { readonly name: string }
}

/** Above 0: `a` wins; below 0: `b` wins; 0: they are copies of one write. */
export function compareWrites(a: Contender, b: Contender): number {
  return compareRecords(a, b) || (a.author.name === b.author.name ? 0 : a.author.name < b.author.name ? 1 : -1)
}

/** The same without the authors. */
export function compareRecords(a: RecordRange, b: RecordRange): number {
  const length = a.end - a.start
  let order =
    stampOf(a.source, a.start) - stampOf(b.source, b.start) ||
    (flagsOf(a.source, a.start) & Flag.deleted) - (flagsOf(b.source, b.start) & Flag.deleted) ||
    length - (b.end - b.start)
  for (let i = headBytes; order === 0 && i < length; i++) {
    order = (a.source[a.start + i] as number) - (b.source[b.start + i] as number)
  }
  return order
}
