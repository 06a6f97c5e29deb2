/**
 * Makes `counter.delete()` subtract exactly the amounts that the deleting peer has seen; see ALGORITHM.md.
 *
 * A share is deleted with a *reset*: a tombstone with the timestamp and the amount of the version that was seen. A
 * concurrent increment wins over it, so any peer that has both turns the reset into an *offset*, a second entry that
 * subtracts the amount. Once the writer finds its share deleted, it starts a new *series* from 0.
 *
 * ```text
 * reset   timestamp seen (7 bytes)  flags (1)  time of deletion (5)  lifetime in days (1)  negated amount
 * offset  timestamp seen + 1 (7)    flags (1)  negated amount
 * ```
 */
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { decodeText, encodeText } from '../wire/bytes.js'
import { readFlags, readTimestamp, RecordFlag, recordHeaderBytes, ticksPerMs, writeTimestamp } from './record.js'
import { createWrite, State, type Table, type Write } from './table.js'
import { dayMs } from './tombstone-ttl.js'

/** Marks a share whose writer follows these rules. Shares that 1.8.0 and 1.9.0 saved to disk lack it. */
export const resettableShareFlag = RecordFlag.keepsTombstone
/** The size of a reset without its amount. */
export const resetHeaderBytes = recordHeaderBytes + 6

/**
 * The timestamps of one series of a share are all equal modulo this number, and the next series has the next
 * remainder. An earlier series' offset is thus ignored even before the entry that cancels it has arrived.
 */
const seriesCount = 8
/** The unit of a reset's time of deletion, which fits in five bytes. */
const deletionTimeTicks = 2 ** 16
/**
 * A reset is kept this much longer than it applies, to allow for clock skew. Once the writer has forgotten it, the
 * writer starts a new series without canceling it.
 */
export const resetMarginMs = dayMs / 2

export function offsetKeyOf(writerId: string): string {
  return `-${writerId}`
}

export function isOffsetKey(key: string): boolean {
  return key.startsWith('-')
}

export function writerIdOf(key: string): string {
  return isOffsetKey(key) ? key.slice(1) : key
}

/** Whether a row holds a share that a reset can delete. */
export function isResettable(table: Table, row: number): boolean {
  return row >= 0 && table.stateAt(row) === State.value && (table.flagsAt(row) & resettableShareFlag) !== 0
}

/** Fills in the fields between a reset's header and its amount. */
export function writeResetFields(record: BorrowedBytes, timestamp: number, ttlMs: number): void {
  let time = Math.floor(timestamp / deletionTimeTicks)
  for (let i = 4; i >= 0; i--, time = Math.floor(time / 256)) record[recordHeaderBytes + i] = time % 256
  record[resetHeaderBytes - 1] = ttlMs / dayMs
}

/** When a tombstone was written, as a timestamp. */
export function deletedAt(table: Table, row: number): number {
  const record = resetAt(table, row)
  return record === undefined ? table.timestampAt(row) : readDeletionTime(record)
}

/** The first timestamp of a share that a tombstone no longer subtracts from, or 0 if it isn't a reset. */
export function resetEndAt(table: Table, row: number): number {
  const record = resetAt(table, row)
  return record === undefined ? 0 : readEnd(record)
}

/** Raises the timestamp of a share's next version as needed to continue its series, or to start a new one. */
export function toSeriesTimestamp(table: Table, row: number, timestamp: number): number {
  // A clock with whole milliseconds would give every new share the same remainder.
  if (row < 0) return timestamp + (Math.floor(timestamp / ticksPerMs) % seriesCount)
  const inSeries = table.timestampAt(row) + (table.stateAt(row) === State.value ? 0 : 1)
  return inSeries + Math.ceil((timestamp - inSeries) / seriesCount) * seriesCount
}

/**
 * How an offset affects the share that this peer has. The two can arrive separately, so the offset may have been
 * written for a later version, which `covers` this one entirely, or for another series.
 */
export function compareOffset(table: Table, offsetRow: number, shareRow: number): 'applies' | 'covers' | 'unrelated' {
  const [seenAt, timestamp] = [table.timestampAt(offsetRow) - 1, table.timestampAt(shareRow)]
  if (timestamp <= seenAt) return 'covers'
  return continuesSeries(timestamp, seenAt) ? 'applies' : 'unrelated'
}

/** Merges a write into a counter, together with the entries that follow from it. Returns whether anything changed. */
export function mergeIntoCounter(table: Table, write: Write, now: number): boolean {
  const { source, start, end } = write
  const isDeletion = (readFlags(source, start) & RecordFlag.deleted) !== 0
  if (!isDeletion && table.rowCount === table.size) return table.merge(write, now)
  const { changes } = table
  const key = decodeText(write.key, write.keyStart, write.keyEnd)
  const writerId = writerIdOf(key)
  const isNewReset = isDeletion && end - start > resetHeaderBytes
  const reset = isNewReset
    ? createWrite(encodeText(writerId), source.subarray(start, end), write.author, write.deadline)
    : copyTombstone(table, table.find(writerId), writerId)
  table.merge(write, now)
  if (isNewReset && key !== writerId) table.merge(reset as Write, now)
  settleOffset(table, writerId, reset, now)
  return table.changes !== changes
}

/** Writes an offset if a share has outlived `deletion`, and removes the offset of a share that is deleted. */
function settleOffset(table: Table, writerId: string, deletion: Write | undefined, now: number): void {
  const key = offsetKeyOf(writerId)
  const shareRow = table.find(writerId)
  if (shareRow >= 0 && table.stateAt(shareRow) !== State.value) {
    if (table.get(key, now) !== undefined) table.merge(copyTombstone(table, shareRow, key) as Write, now)
  } else if (deletion !== undefined && isResettable(table, shareRow)) {
    const offset = toOffset(deletion.source, table.timestampAt(shareRow))
    if (offset !== undefined) table.merge(createWrite(encodeText(key), offset, deletion.author, Infinity), now)
  }
}

/** Returns the offset that a tombstone requires for the version of its share at `timestamp`, if any. */
function toOffset(tombstone: Uint8Array, timestamp: number): Uint8Array | undefined {
  const seenAt = readTimestamp(tombstone)
  if (tombstone.length <= resetHeaderBytes || timestamp <= seenAt) return undefined
  if (!continuesSeries(timestamp, seenAt) || timestamp >= readEnd(tombstone)) return undefined
  const offset = new Uint8Array(recordHeaderBytes + tombstone.length - resetHeaderBytes)
  writeTimestamp(offset, seenAt + 1)
  offset.set(tombstone.subarray(resetHeaderBytes), recordHeaderBytes)
  return offset
}

/** If a row holds a tombstone, returns a write of it under `key` that stays valid when the table changes. */
function copyTombstone(table: Table, row: number, key: string): Write | undefined {
  if (row < 0 || table.stateAt(row) === State.value) return undefined
  const { record, author, deadline } = table.at(row)
  return createWrite(encodeText(key), Uint8Array.from(record), author, deadline)
}

function continuesSeries(timestamp: number, earlier: number): boolean {
  return (timestamp - earlier) % seriesCount === 0
}

function resetAt(table: Table, row: number): Uint8Array | undefined {
  const record = table.kind === 'C' ? table.at(row).record : undefined
  return record !== undefined && record.length > resetHeaderBytes ? record : undefined
}

function readDeletionTime(reset: Uint8Array): number {
  let time = 0
  for (let i = 0; i < 5; i++) time = time * 256 + (reset[recordHeaderBytes + i] as number)
  return time * deletionTimeTicks
}

function readEnd(reset: Uint8Array): number {
  const ttlMs = (reset[resetHeaderBytes - 1] as number) * dayMs
  return Math.max(readTimestamp(reset), readDeletionTime(reset)) + ttlMs * ticksPerMs
}
