/** Reads and writes the records of a delta: one for each entry of a log, then `endOfRecords`. */
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { maxCounter, decodeText, maxLoopCopyBytes, Malformed, noBytes, type Reader, type Writer } from './bytes.js'
import { type Capabilities, maxCapabilitiesBytes, capabilitiesKey } from '../capabilities.js'
import { maxWireKeyBytes, maxProtocolValueBytes } from '../config.js'
import {
  Kind,
  maxKind,
  decodeKind,
  omittedEvent,
  omittedSet,
  reservedKey,
  reservedPrefixLength,
  timedFlag,
  type Entry,
} from '../state/entry.js'
import type { EntryProofs } from '../signing/log-signature.js'
import { findExceededLimit, createOmission, omittedHeadBytes } from '../state/omissions.js'
import type { EntryLimits, Omission, OmissionCause } from '../state/omissions.js'
import { viewValue } from '../state/value-heap.js'

/** Longer lifetimes are shortened to this, about a thousand years. */
export const maxLifetimeMs = 2 ** 45

/** Mark after the last record of a delta. */
export const endOfRecords = 0xff
/** Largest size of an opening record without its value: kind, version, key, length, end. */
const openingRecordBytes = 3 + capabilitiesKey.length + 8 + 1

/** The entries that every log begins with: metadata and announced capabilities. Most logs have no others. */
export interface LogOpening {
  readonly metadata: Uint8Array
  /** Undefined for releases that announce nothing. */
  readonly capabilities: Capabilities | undefined
}

/** Writes an entry. Its version is relative to the `previous` one. */
export function writeRecord(writer: Writer, entry: Entry, previous: number, now: number): void {
  const isExpired = entry.deadline <= now
  const kind = entry.kind === Kind.set && isExpired ? Kind.tombstone : entry.kind
  const timed = kind !== Kind.tombstone && entry.deadline !== Infinity
  writer.u8(timed ? kind | timedFlag : kind)
  writer.varint(entry.version - previous)
  if (entry.keyPage !== undefined) writer.bytes(entry.keyPage, entry.keyStart, entry.keyEnd)
  else if (kind <= Kind.event) writer.text(entry.key)
  if (kind === Kind.event) writer.varint(entry.sequence)
  if (timed) writer.varint(isExpired ? 0 : Math.ceil(entry.deadline - now))
  if (kind === Kind.tombstone) return
  const { chunk, offset, length } = entry
  if (chunk === undefined) writer.u8(0)
  else if (length <= maxLoopCopyBytes) writer.bytes(chunk.bytes, offset, offset + length)
  // Unlike `subarray`, this does not look up the buffer and the constructor.
  else writer.bytes(new Uint8Array(chunk.buffer, chunk.bytes.byteOffset + offset, length))
}

/** The omission to send in place of an entry that exceeds the receiver's limits; undefined if the entry fits. */
export function omissionFor(entry: Entry, receiver: EntryLimits): Omission | undefined {
  const { keyPage, keyStart, keyEnd } = entry
  const keyBytesAtMost = keyPage === undefined ? 3 * entry.key.length : keyEnd - keyStart
  // Both sizes are upper bounds: `entry.length` includes the proof, which does not count towards the limit.
  if (entry.length <= receiver.maxValueBytes && keyBytesAtMost <= receiver.maxKeyBytes) return undefined
  if (keyPage !== undefined) entry.key = decodeText(keyPage, keyStart, keyEnd)
  if (entry.kind !== Kind.event && (entry.kind !== Kind.set || isOpeningKey(entry.key))) return undefined
  const value = viewValue(entry)
  return (
    findExceededLimit(entry.key, value.length, receiver) && createOmission(entry, value, 0, value.length, value.length)
  )
}

/** Writes what stands for an entry that the receiver would leave out. It has no proof. */
export function writeOmission(writer: Writer, entry: Entry, omission: Omission, previous: number, now: number): void {
  const { key, valueBytes, head, deadline } = omission
  const kind = entry.kind === Kind.event ? omittedEvent : omittedSet
  writer.u8(deadline === Infinity ? kind : kind | timedFlag)
  writer.varint(entry.version - previous)
  writer.text(key)
  if (entry.kind === Kind.event) writer.varint(entry.sequence)
  if (deadline !== Infinity) writer.varint(Math.max(0, Math.ceil(deadline - now)))
  writer.varint(valueBytes)
  writer.bytes(head)
}

/** A record as it has arrived. */
export interface ReceivedRecord {
  /** A kind of a later release is read as a `set` of a reserved key. */
  readonly kind: Kind
  readonly key: string
  /** The first byte and the key as they were sent, which a signature covers. */
  readonly head: number
  readonly wireKey: string
  readonly version: number
  readonly sequence: number
  /** Remaining lifetime; Infinity: it does not expire. */
  readonly remainingMs: number
  /** The whole lifetime that the owner signed; otherwise 0. */
  readonly lifetimeMs: number
  /** Where the value is in the message. */
  readonly start: number
  readonly length: number
  /** Whether the sender left out all but the first bytes of the value. */
  readonly isOmitted: boolean
  /** Size of the whole value. */
  readonly valueBytes: number
}

/**
 * Reads the record after the version `previous`; undefined at the end of the records. Throws {@link Malformed}. With
 * `proofs` the log is signed, and the caller must read or skip the proof that follows.
 */
export function readRecord(
  reader: Reader,
  previous: number,
  limits: Pick<EntryLimits, 'maxValueBytes'>,
  proofs: EntryProofs | undefined,
): ReceivedRecord | undefined {
  const head = reader.u8()
  if (head === endOfRecords) return undefined
  const wireKind = decodeKind(head)
  const isOmitted = wireKind !== (head & ~timedFlag)
  const isUnknownKind = wireKind > maxKind
  if (isUnknownKind) reader.unknown++
  const kind = isUnknownKind ? Kind.set : (wireKind as Kind)
  const version = previous + reader.varint()
  if (version === previous || version > maxCounter) throw new Malformed('versions do not rise')
  const maxKeyBytes = isUnknownKind ? maxWireKeyBytes - reservedPrefixLength : maxWireKeyBytes
  const wireKey =
    kind === Kind.event ? reader.text(maxKeyBytes) : kind < Kind.event ? reader.uncachedText(maxKeyBytes) : ''
  const key = isUnknownKind ? reservedKey(wireKind, wireKey) : wireKey
  const sequence = kind === Kind.event ? reader.varint() : 0
  const sentMs = (head & timedFlag) === 0 ? Infinity : Math.min(reader.varint(), maxLifetimeMs)
  const hasLifetime = proofs !== undefined && sentMs !== Infinity && !isOmitted
  const lifetimeMs = hasLifetime ? reader.counter() : 0
  const remainingMs = hasLifetime ? Math.min(sentMs, lifetimeMs) : sentMs
  const omittedBytes = isOmitted ? reader.counter() : 0
  const maxLength = isOmitted ? omittedHeadBytes : isEssential(kind, key) ? maxEssentialBytes(limits) : Infinity
  const length = kind === Kind.tombstone ? 0 : reader.length(maxLength)
  const start = reader.skip(length)
  const valueBytes = isOmitted ? omittedBytes : length
  return { kind, key, head, wireKey, version, sequence, remainingMs, lifetimeMs, start, length, isOmitted, valueBytes }
}

/** Verifies the proof behind a record, and returns the value with it. An omission has none. Throws `Malformed`. */
export function readProof(reader: Reader, record: ReceivedRecord, proofs: EntryProofs): BorrowedBytes | undefined {
  if (record.isOmitted) return undefined
  const { head, version, sequence, lifetimeMs, wireKey, start, length } = record
  const value = reader.source.subarray(start, start + length)
  const fields = { kind: head, version, sequence, lifetimeMs, key: wireKey, value }
  return proofs.read(reader, fields, reader.source, start, start + length)
}

/** Skips the records of a delta. It still decodes them, because a skipped record can be relayed. */
export function skipRecords(
  reader: Reader,
  limits: Pick<EntryLimits, 'maxValueBytes'>,
  from = 0,
  proofs?: EntryProofs,
): void {
  let record = readRecord(reader, from, limits, proofs)
  for (; record !== undefined; record = readRecord(reader, record.version, limits, proofs)) {
    if (!record.isOmitted) proofs?.skip(reader, record.version)
  }
}

/** Which entries a sender may leave out: none, those beyond the limits here, or also those that it lacks itself. */
export type AllowedOmissions = 'none' | 'oversized' | 'any'

/** Why the receiver leaves out a record, if it does. Throws {@link Malformed} if the sender did so without a reason. */
export function getOmissionCause(
  record: ReceivedRecord,
  limits: EntryLimits,
  allowedOmissions: AllowedOmissions,
): OmissionCause | undefined {
  const { kind, key, valueBytes, isOmitted } = record
  const isNeeded = isEssential(kind, key)
  const limit = isNeeded || kind === Kind.tombstone ? undefined : findExceededLimit(key, valueBytes, limits)
  if (!isOmitted) return limit
  const isAllowed = allowedOmissions === 'any' ? !isNeeded : allowedOmissions === 'oversized' && limit !== undefined
  if (!isAllowed) throw new Malformed('leaves out an entry without a reason')
  return limit ?? 'source'
}

/** Whether an entry cannot be left out: the opening, and membership messages, which have the empty key. */
function isEssential(kind: Kind, key: string): boolean {
  return kind !== Kind.event && isOpeningKey(key)
}

/** Whether a key belongs to the entries that every log begins with. Users never see these keys. */
export function isOpeningKey(key: string): boolean {
  return key.length <= capabilitiesKey.length && (key === '' || key === capabilitiesKey)
}

/** Bound on the value of an entry that cannot be left out. */
function maxEssentialBytes({ maxValueBytes }: Pick<EntryLimits, 'maxValueBytes'>): number {
  return Math.max(maxValueBytes, maxProtocolValueBytes)
}

/**
 * Writes a log that has only its opening, like `KeySpace.writeRecords`. Returns the version reached, or `from` if
 * nothing fits.
 */
export function writeOpening(
  writer: Writer,
  { metadata, capabilities }: LogOpening,
  from: number,
  end: number,
  atLeastOne: boolean,
): number {
  let to = from
  if (to === 0 && (atLeastOne || fits(writer, metadata, end))) {
    writeOpeningRecord(writer, '', metadata)
    to = 1
  }
  if (to === 1 && capabilities !== undefined && ((from === 1 && atLeastOne) || fits(writer, capabilities.bytes, end))) {
    writeOpeningRecord(writer, capabilitiesKey, capabilities.bytes)
    to = 2
  }
  writer.u8(endOfRecords)
  return to
}

function fits(writer: Writer, value: Uint8Array, end: number): boolean {
  return writer.length + value.length + openingRecordBytes <= end
}

function writeOpeningRecord(writer: Writer, key: string, value: Uint8Array): void {
  writer.u8(Kind.set)
  writer.varint(1)
  writer.text(key)
  writer.bytes(value, 0, value.length)
}

/**
 * Reads a log that has only its opening. `capabilities` shares memory with the message. If there are other records,
 * returns undefined and reads nothing.
 */
export function readOpening(
  reader: Reader,
  limits: Pick<EntryLimits, 'maxValueBytes'>,
): { readonly metadata: Uint8Array; readonly capabilities: Uint8Array | undefined } | undefined {
  const { source, at } = reader
  if (!startsWithMetadata(reader, limits)) return undefined
  reader.skip(3)
  const length = reader.length(maxEssentialBytes(limits))
  const start = reader.skip(length)
  const capabilities = readCapabilitiesRecord(reader)
  const isAlone = reader.left > 0 && reader.u8() === endOfRecords
  if (isAlone) return { metadata: length === 0 ? noBytes : source.slice(start, start + length), capabilities }
  reader.at = at
  return undefined
}

/** Reads the capabilities if they are the next record. Otherwise reads nothing. */
function readCapabilitiesRecord(reader: Reader): Uint8Array | undefined {
  const { source, at } = reader
  if (
    reader.left <= capabilitiesRecordPrefix.length ||
    capabilitiesRecordPrefix.some((byte, i) => source[at + i] !== byte)
  ) {
    return undefined
  }
  reader.skip(capabilitiesRecordPrefix.length)
  return reader.bytes(maxCapabilitiesBytes)
}

/** First bytes of the capabilities record: kind, version step, key. */
const capabilitiesRecordPrefix = [
  Kind.set,
  1,
  capabilitiesKey.length,
  ...Array.from(capabilitiesKey, (c) => c.charCodeAt(0)),
]

/**
 * Whether the first record is the metadata. Throws {@link Malformed} if it could not be applied: the member would be
 * added and block its name, but never become visible to users. Signed logs need `proofs`.
 */
export function startsWithMetadata(
  reader: Reader,
  limits: Pick<EntryLimits, 'maxValueBytes'>,
  proofs?: EntryProofs,
): boolean {
  const { source, at, end } = reader
  if (at + 3 > end || source[at] !== Kind.set || source[at + 1] !== 1 || source[at + 2] !== 0) return false
  reader.skip(3)
  const start = reader.skip(reader.length(maxEssentialBytes(limits)))
  // `readOpening` applies the metadata only together with the capabilities.
  if (proofs === undefined) readCapabilitiesRecord(reader)
  else {
    const value = source.subarray(start, reader.at)
    proofs.read(reader, { kind: Kind.set, version: 1, sequence: 0, lifetimeMs: 0, key: '', value }, value, 0, 0)
  }
  reader.at = at
  return true
}
