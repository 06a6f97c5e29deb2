import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import { copyBytes, textLength } from '../wire/bytes.js'
import { Kind, type Entry } from './entry.js'

/** A peer's size limits for a single entry. */
export interface EntryLimits {
  readonly maxKeyBytes: number
  readonly maxValueBytes: number
}

/**
 * The size limits that can make a peer omit (not store) another peer's entry. The index in this array is the value on
 * the wire.
 */
export const omissionCauses = ['maxKeyBytes', 'maxValueBytes', 'maxStateBytes'] as const

/**
 * Why an entry wasn't stored. This is usually the name of the size limit that the entry exceeds. `source` means that
 * the entry's owner is gone, and the peer that sent the log didn't have the value either.
 */
export type OmissionCause = (typeof omissionCauses)[number] | 'source'

/** A peer that accepts deltas in which oversized entries are replaced with placeholders. */
export interface OmissionAwareReceiver {
  readonly limits: EntryLimits
  /**
   * Whether the receiver accepts a placeholder for any entry. That is the case once the owner is gone, because a
   * missing entry may then never arrive.
   */
  readonly acceptsAnyOmission: boolean
}

/** How many leading bytes are kept of a value that is too large to store, which is enough for its timestamp. */
export const omittedHeadBytes = 8

/**
 * The information that is kept about an entry that was omitted, meaning that its value wasn't stored because of a size
 * limit.
 */
export interface Omission {
  readonly key: string
  readonly valueBytes: number
  /** The first bytes of the value. */
  readonly head: Uint8Array
  /** When the entry expires, or Infinity if it never does. */
  readonly deadline: number
  readonly isEvent: boolean
}

/**
 * Creates the `Omission` for an entry whose value is too large to store or send. `source` contains the first `length`
 * bytes of the value, whose full size is `valueBytes`.
 */
export function createOmission(
  entry: Entry,
  source: BorrowedBytes,
  start: number,
  length: number,
  valueBytes: number,
): Omission {
  const head = new Uint8Array(Math.min(length, omittedHeadBytes))
  copyBytes(source, start, start + head.length, head, 0)
  return { key: entry.key, valueBytes, head, deadline: entry.deadline, isEvent: entry.kind === Kind.event }
}

/** Returns the name of the size limit that an entry exceeds, if any. */
export function findExceededLimit(key: string, valueBytes: number, limits: EntryLimits): OmissionCause | undefined {
  if (valueBytes > limits.maxValueBytes) return 'maxValueBytes'
  return key.length * 3 > limits.maxKeyBytes && textLength(key) > limits.maxKeyBytes ? 'maxKeyBytes' : undefined
}

/**
 * Tracks the entries that a replica has omitted (not stored) because they exceed one of this peer's size limits. A
 * delta must contain every current entry, so the replica sends its log to another peer only up to the first omitted
 * entry, unless that peer would omit the entry too.
 */
export class Omissions {
  /** The entries that were too large to store, by version. Limited to `maxOmissions`. */
  readonly #omissionsByVersion = new Map<number, Omission>()
  /**
   * The keys that are missing only because the peer that relayed the log hadn't stored them, by version. The log's
   * owner can send them if it comes back.
   */
  readonly keysOmittedByRelay = new Map<number, string>()
  /** The lowest version of an entry that wasn't stored and isn't in `#omissionsByVersion` either. */
  firstUntrackedVersion = Infinity
  /** The size of the replica's values when it last ran out of space, or -Infinity if it never has. */
  bytesWhenLastFull = -Infinity

  /** Records an entry that exceeds the key or value size limit, either locally or at a relay. */
  add(version: number, omission: Omission, cause: OmissionCause): void {
    if (cause === 'source' && !omission.isEvent && this.keysOmittedByRelay.size < thresholds.maxOmissions)
      this.keysOmittedByRelay.set(version, omission.key)
    if (this.#omissionsByVersion.size < thresholds.maxOmissions)
      return void this.#omissionsByVersion.set(version, omission)
    thresholdHits.maxOmissions++
    this.#markUntracked(version)
  }

  /** Stops tracking the oversized events that have expired. */
  expire(now: number): void {
    for (const [version, { isEvent, deadline }] of this.#omissionsByVersion) {
      if (isEvent && deadline <= now) this.#omissionsByVersion.delete(version)
    }
  }

  /** Records an entry that didn't fit because the replica already had `valueBytes` of values. */
  recordOutOfSpace(version: number, valueBytes: number): void {
    this.bytesWhenLastFull = valueBytes
    this.#markUntracked(version)
  }

  /** Called when a later entry has replaced the one with this version. */
  onEntryReplaced(version: number): void {
    this.keysOmittedByRelay.delete(version)
    this.#omissionsByVersion.delete(version)
  }

  /** Called when the tombstone that stood in for the oversized entry with this version has been garbage-collected. */
  onTombstoneCollected(version: number, now: number): void {
    if ((this.#omissionsByVersion.get(version)?.deadline ?? now) > now) this.#markUntracked(version)
    this.#omissionsByVersion.delete(version)
  }

  #markUntracked(version: number): void {
    this.firstUntrackedVersion = Math.min(this.firstUntrackedVersion, version)
  }

  get(version: number): Omission | undefined {
    return this.#omissionsByVersion.get(version)
  }

  /**
   * Returns the highest version that a delta after `from` can reach. The delta must stop before any entry that this
   * replica omitted but that the receiver would store.
   */
  getLastSendableVersion(from: number, receiver: OmissionAwareReceiver | undefined): number {
    let first = this.firstUntrackedVersion
    for (const [version, { key, valueBytes }] of this.#omissionsByVersion) {
      if (version <= from || version >= first) continue
      if (receiver?.acceptsAnyOmission === true) continue
      if (receiver === undefined || findExceededLimit(key, valueBytes, receiver.limits) === undefined) first = version
    }
    return Math.max(from, first - 1)
  }
}
