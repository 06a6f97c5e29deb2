/** Size limits for writes to the local log. A failed check throws `ERR_TOO_LARGE`. */
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { textLength } from '../wire/bytes.js'
import { capabilitiesKey } from '../capabilities.js'
import { entryOverheadBytes, reservedKeyHeadroomBytes, type GossipConfig } from '../config.js'
import { isInternalKey } from './entry.js'
import { TelepathineError } from '../../common/errors.js'
import { sizeOfKeyValue } from './keyed-entries.js'
import type { KeyLog } from './key-log.js'

/**
 * Replicas on older releases silently drop anything beyond twice their `maxStateBytes`, including tombstones and table
 * records. While such a peer needs table entries copied to the log, the log is therefore capped at
 * `legacyLogSizeFactor` times `maxStateBytes` for the application's writes, and at `copyLogSizeFactor` times for those
 * copies.
 */
const legacyLogSizeFactor = 1.9
const copyLogSizeFactor = 1.5

export function checkSizes({ maxKeyBytes, maxValueBytes }: GossipConfig, key: string, value: BorrowedBytes): void {
  if (key.length * 3 > maxKeyBytes && textLength(key) > maxKeyBytes) {
    throw createTooLargeError(`a name of ${textLength(key)} bytes is too long; maxKeyBytes is ${maxKeyBytes}`)
  }
  if (value.length > maxValueBytes) {
    throw createTooLargeError(`a value of ${value.length} bytes is too large; maxValueBytes is ${maxValueBytes}`)
  }
}

/**
 * Throws if a write would exceed `maxStateBytes`. `countsTombstones` returns whether tombstones count toward that
 * limit, and is called only when the log is near it.
 */
export function checkStateSize(
  { maxStateBytes }: GossipConfig,
  log: KeyLog,
  key: string,
  value: BorrowedBytes,
  countsTombstones: () => boolean,
): void {
  const added = sizeOfKeyValue(key, value)
  if (log.keyed.stateBytes + added <= maxStateBytes) return
  const growth = added - log.sizeOf(key)
  const tombstoneBytes = log.keyed.tombstoneBytes > 0 && countsTombstones() ? log.keyed.tombstoneBytes : 0
  // The announced capabilities don't count toward the user's limit.
  const size = log.valueBytes + tombstoneBytes + growth - log.sizeOf(capabilitiesKey)
  if (growth <= 0 || size <= maxStateBytes + (isInternalKey(key) ? reservedKeyHeadroomBytes : 0)) return
  throw createTooLargeError(`this peer's keys and values would take ${size} bytes; maxStateBytes is ${maxStateBytes}`)
}

/** Checks that a peer running release 1.1.0 could still store the log after this write. */
export function checkLegacyStateSize(
  { maxStateBytes }: GossipConfig,
  log: KeyLog,
  key: string,
  value: BorrowedBytes,
  now: number,
): void {
  const growth = value.length - (log.get(key, now)?.length ?? -entryOverheadBytes - key.length)
  const size = log.keyed.stateBytes + growth
  if (growth <= 0 || size <= legacyLogSizeFactor * maxStateBytes) return
  const limit = `peers of release 1.1.0 hold less than twice maxStateBytes, which is ${maxStateBytes}`
  throw createTooLargeError(`this peer's keys and shared entries would take ${size} bytes; ${limit}`)
}

/** Whether a copy of a table record fits in the local log and leaves room for the user's writes. Doesn't throw. */
export function canStoreTableCopy(config: GossipConfig, log: KeyLog, key: string, record: Uint8Array): boolean {
  if (record.length > config.maxValueBytes || textLength(key) > config.maxKeyBytes) return false
  return log.keyed.stateBytes + sizeOfKeyValue(key, record) <= copyLogSizeFactor * config.maxStateBytes
}

function createTooLargeError(message: string): TelepathineError {
  return new TelepathineError('ERR_TOO_LARGE', message)
}
