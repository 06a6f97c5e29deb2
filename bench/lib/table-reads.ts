import type { Table } from '../../lib/queue/embedded/table.js'

/**
 * Instruments a table's read methods, and returns a function that reports the number of reads so far. A lookup, the
 * start of a scan and each entry that a scan yields are one read each.
 */
export function countTableReads(table: Pick<Table, 'get' | 'getRange'>): () => number {
  const { get, getRange } = table
  let reads = 0
  table.get = function (key) {
    reads++
    return get.call(this, key)
  }
  table.getRange = function* (range) {
    reads++
    for (const entry of getRange.call(this, range)) {
      reads++
      yield entry
    }
  }
  return () => reads
}
