/** Writes and deletes counter shares, following the rules of `gossip/tables/counter-reset.ts`. */
import { encodeValue } from '../common/codec/values.js'
import type { BorrowedBytes } from '../common/pure/borrowed.js'
import {
  isResettable,
  offsetKeyOf,
  resetHeaderBytes,
  resetMarginMs,
  resettableShareFlag,
  toSeriesTimestamp,
  writeResetFields,
} from '../gossip/tables/counter-reset.js'
import { RecordFlag, recordHeaderBytes } from '../gossip/tables/record.js'
import { State, type Table } from '../gossip/tables/table.js'
import { maxShareBytes, shareAt } from './counter-totals.js'
import type { SharedTables } from './shared-tables.js'

/** Sets this peer's share. Returns and throws like {@link SharedTables.write}. */
export function writeShare(tables: SharedTables, table: Table, writerId: string, share: number): boolean {
  let row = table.find(writerId)
  let timestamp = tables.nextTimestamp(table, writerId)
  if (mayHaveEarlierSeries(tables, table, row, timestamp)) {
    timestamp = cancelOffsets(tables, table, writerId, timestamp) + 1
    row = table.find(writerId)
  }
  return tables.writeAt(table, writerId, encode(share), toSeriesTimestamp(table, row, timestamp), resettableShareFlag)
}

/** Deletes the version of a share that this peer has. */
export function deleteShare(tables: SharedTables, table: Table, writerId: string): void {
  const row = table.find(writerId)
  if (!isResettable(table, row)) return void tables.delete(table, writerId)
  const [seenAt, ttlMs] = [table.timestampAt(row), tables.deletionTtlMs(table)]
  const reset = Uint8Array.from(encodeValue(-shareAt(table, row), maxShareBytes, resetHeaderBytes))
  writeResetFields(reset, tables.peer.stamps.nextTableTimestamp(), ttlMs)
  tables.writeAt(table, writerId, reset, seenAt, RecordFlag.deleted, ttlMs + resetMarginMs)
}

/** Whether a share starts again from 0, while another peer might still have a reset or an offset for it. */
function mayHaveEarlierSeries({ peer }: SharedTables, table: Table, row: number, timestamp: number): boolean {
  return row < 0 ? timestamp < peer.gossip.tables.evictedResetsUntil : table.stateAt(row) !== State.value
}

/**
 * Overwrites the offsets of a share's earlier series with 0, and returns the timestamp of that write. A tombstone
 * wouldn't do, because it could expire before an absent peer returns with an offset.
 */
function cancelOffsets(tables: SharedTables, table: Table, writerId: string, earliest: number): number {
  const key = offsetKeyOf(writerId)
  const timestamp = Math.max(earliest, tables.nextTimestamp(table, key))
  tables.writeAt(table, key, encode(0), timestamp, 0)
  return timestamp
}

function encode(amount: number): BorrowedBytes {
  return encodeValue(amount, maxShareBytes, recordHeaderBytes)
}
