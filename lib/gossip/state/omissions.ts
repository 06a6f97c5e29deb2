import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import { copyBytes, textLength } from '../wire/bytes.js'
import { Kind, type Entry } from './entry.js'

/** The limits of one peer for a single entry. */
export interface EntryLimits {
  readonly maxKeyBytes: number
  readonly maxValueBytes: number
}

/** The limits for which a peer leaves out entries of others, as numbered on the wire. */
export const omissionCauses = ['maxKeyBytes', 'maxValueBytes', 'maxStateBytes'] as const

/** `source`: the owner is gone, and the peer that sent its log had left the entry out. */
export type OmissionCause = (typeof omissionCauses)[number] | 'source'

/** A peer that can be sent a delta with omissions. */
export interface Receiver {
  readonly limits: EntryLimits
  /** Whether the owner is gone, so that the receiver may never get a missing entry. It then takes the rest. */
  readonly acceptsAnyOmission: boolean
}

/** How much of a value stays known when it is left out: enough for its stamp. */
export const omittedHeadBytes = 8

/** What is known of an entry that was left out. */
export interface Omission {
  readonly key: string
  readonly valueBytes: number
  /** The first bytes of the value. */
  readonly head: Uint8Array
  /** When the entry expires; Infinity: never. */
  readonly deadline: number
  readonly isEvent: boolean
}

/** `source` holds `length` bytes of a value that has `valueBytes`. */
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

/** The limit that an entry exceeds, if any. */
export function findExceededLimit(key: string, valueBytes: number, limits: EntryLimits): OmissionCause | undefined {
  if (valueBytes > limits.maxValueBytes) return 'maxValueBytes'
  return key.length * 3 > limits.maxKeyBytes && textLength(key) > limits.maxKeyBytes ? 'maxKeyBytes' : undefined
}

/**
 * The entries that a copy has left out, because they exceed a limit of this peer. A delta must contain all entries in
 * force, so the copy passes its log on only up to the first of them. It goes further for a receiver that would leave
 * the entry out as well.
 */
export class Omissions {
  /** Entries that are too large, by version. At most `maxOmissions`. */
  readonly #tracked = new Map<number, Omission>()
  /** By version, the keys that are missing only because a relay had left them out. A returning owner can send them. */
  readonly inherited = new Map<number, string>()
  /** First version that was left out and is not listed. */
  firstUntrackedVersion = Infinity
  /** Size of the copy's values when it last had no room for an entry; -Infinity: it always had. */
  fullAtBytes = -Infinity

  /** An entry exceeds the limit for its key or value, here or at a relay. */
  add(version: number, omission: Omission, cause: OmissionCause): void {
    if (cause === 'source' && !omission.isEvent && this.inherited.size < thresholds.maxOmissions)
      this.inherited.set(version, omission.key)
    if (this.#tracked.size < thresholds.maxOmissions) return void this.#tracked.set(version, omission)
    crossings.maxOmissions++
    this.#markUntracked(version)
  }

  /** Forgets the events that have ended. */
  expire(now: number): void {
    for (const [version, { isEvent, deadline }] of this.#tracked) {
      if (isEvent && deadline <= now) this.#tracked.delete(version)
    }
  }

  /** There was no room for an entry beside values of this size. */
  dropped(version: number, valueBytes: number): void {
    this.fullAtBytes = valueBytes
    this.#markUntracked(version)
  }

  /** A later entry has replaced the one with this version. */
  replaced(version: number): void {
    this.inherited.delete(version)
    this.#tracked.delete(version)
  }

  /** The tombstone that stood for the entry with this version is gone. */
  collected(version: number, now: number): void {
    if ((this.#tracked.get(version)?.deadline ?? now) > now) this.#markUntracked(version)
    this.#tracked.delete(version)
  }

  #markUntracked(version: number): void {
    this.firstUntrackedVersion = Math.min(this.firstUntrackedVersion, version)
  }

  get(version: number): Omission | undefined {
    return this.#tracked.get(version)
  }

  /** The last version up to which a delta that begins after `from` is complete for a receiver. */
  completeUntil(from: number, receiver: Receiver | undefined): number {
    let first = this.firstUntrackedVersion
    for (const [version, { key, valueBytes }] of this.#tracked) {
      if (version <= from || version >= first) continue
      if (receiver?.acceptsAnyOmission === true) continue
      if (receiver === undefined || findExceededLimit(key, valueBytes, receiver.limits) === undefined) first = version
    }
    return Math.max(from, first - 1)
  }
}
