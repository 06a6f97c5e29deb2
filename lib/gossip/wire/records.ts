import { counterMax, Malformed, type Reader, type Writer } from './bytes.js'
import { type Capabilities, capabilitiesBytesMax, capabilitiesKey } from '../capabilities.js'
import { keyBytesMax, protocolValueBytesMax } from '../config.js'
import {
  Kind,
  kindMax,
  kindOfHead,
  omittedEvent,
  omittedSet,
  reservedLength,
  timedFlag,
  type Entry,
} from '../state/entry.js'
import type { KeySpaceLimits } from '../state/keyspace.js'
import type { EntryProofs } from '../signing/log-signature.js'
import { omittedHeadBytes, type Omission } from '../state/omissions.js'

/** Longer lifetimes are shortened to this, about a thousand years. */
export const lifetimeMsMax = 2 ** 45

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
  const over = entry.deadline <= now
  const kind = entry.kind === Kind.set && over ? Kind.tombstone : entry.kind
  const timed = kind !== Kind.tombstone && entry.deadline !== Infinity
  writer.u8(timed ? kind | timedFlag : kind)
  writer.varint(entry.version - previous)
  if (kind <= Kind.event) writer.text(entry.key)
  if (kind === Kind.event) writer.varint(entry.sequence)
  if (timed) writer.varint(over ? 0 : Math.ceil(entry.deadline - now))
  if (kind === Kind.tombstone) return
  if (entry.chunk === undefined) writer.u8(0)
  else writer.bytes(entry.chunk.bytes, entry.offset, entry.offset + entry.length)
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

/** Whether a key belongs to the entries that every log begins with. Users never see these keys. */
export function isOpening(key: string): boolean {
  return key === '' || key === capabilitiesKey
}

/** Bound on the value of an entry that cannot be left out: the opening and membership messages. */
export function essentialBytesMax({ maxValueBytes }: Pick<KeySpaceLimits, 'maxValueBytes'>): number {
  return Math.max(maxValueBytes, protocolValueBytesMax)
}

/**
 * Writes a log that has only its opening, like {@link KeySpace.writeRecords}. Returns the version reached, or `from` if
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
    writeFirst(writer, '', metadata)
    to = 1
  }
  if (to === 1 && capabilities !== undefined && ((from === 1 && atLeastOne) || fits(writer, capabilities.bytes, end))) {
    writeFirst(writer, capabilitiesKey, capabilities.bytes)
    to = 2
  }
  writer.u8(endOfRecords)
  return to
}

function fits(writer: Writer, value: Uint8Array, end: number): boolean {
  return writer.length + value.length + openingRecordBytes <= end
}

function writeFirst(writer: Writer, key: string, value: Uint8Array): void {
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
  limits: Pick<KeySpaceLimits, 'maxValueBytes'>,
): { readonly metadata: Uint8Array; readonly capabilities: Uint8Array | undefined } | undefined {
  const { source, at } = reader
  if (!startsWithMetadata(reader, limits)) return undefined
  reader.skip(3)
  const length = reader.length(essentialBytesMax(limits))
  const start = reader.skip(length)
  const capabilities = readAnnouncement(reader)
  const isAlone = reader.left > 0 && reader.u8() === endOfRecords
  if (isAlone) return { metadata: length === 0 ? nothing : source.slice(start, start + length), capabilities }
  reader.at = at
  return undefined
}

/** Reads the capabilities if they are the next record. Otherwise reads nothing. */
function readAnnouncement(reader: Reader): Uint8Array | undefined {
  const { source, at } = reader
  if (reader.left <= announcementHead.length || announcementHead.some((byte, i) => source[at + i] !== byte)) {
    return undefined
  }
  reader.skip(announcementHead.length)
  return reader.bytes(capabilitiesBytesMax)
}

/** First bytes of the capabilities record: kind, version step, key. */
const announcementHead = [Kind.set, 1, capabilitiesKey.length, ...Array.from(capabilitiesKey, (c) => c.charCodeAt(0))]

/**
 * Whether the first record is the metadata. Throws {@link Malformed} if it could not be applied: the member would be
 * added and block its name, but never become visible to users. Signed logs need `proofs`.
 */
export function startsWithMetadata(
  reader: Reader,
  limits: Pick<KeySpaceLimits, 'maxValueBytes'>,
  proofs?: EntryProofs,
): boolean {
  const { source, at, end } = reader
  if (at + 3 > end || source[at] !== Kind.set || source[at + 1] !== 1 || source[at + 2] !== 0) return false
  reader.skip(3)
  const start = reader.skip(reader.length(essentialBytesMax(limits)))
  // `readOpening` applies the metadata only together with the capabilities.
  if (proofs === undefined) readAnnouncement(reader)
  else {
    const value = source.subarray(start, reader.at)
    proofs.read(reader, { kind: Kind.set, version: 1, sequence: 0, lifetimeMs: 0, key: '', value }, value, 0, 0)
  }
  reader.at = at
  return true
}

const nothing = new Uint8Array(0)

/** Skips the records of a delta. Rejects all that {@link KeySpace.readRecords} rejects. */
export function skipRecords(
  reader: Reader,
  limits: Pick<KeySpaceLimits, 'maxValueBytes'>,
  from = 0,
  run?: EntryProofs,
): void {
  let version = from
  for (;;) {
    const head = reader.u8()
    if (head === endOfRecords) return
    const kind = kindOfHead(head)
    const isOmitted = kind !== (head & ~timedFlag)
    const isLater = kind > kindMax
    if (isLater) reader.unknown++
    const previous = version
    version += reader.varint()
    if (version === previous || version > counterMax) throw new Malformed('versions do not rise')
    // Check the text too, because a skipped record can still be relayed.
    const key = kind <= Kind.event || isLater ? reader.text(keyBytesMax - (isLater ? reservedLength : 0)) : ''
    if (kind === Kind.event) reader.varint()
    if ((head & timedFlag) !== 0) {
      reader.varint()
      if (run !== undefined && !isOmitted) reader.counter()
    }
    if (isOmitted) {
      reader.counter()
      reader.skip(reader.length(omittedHeadBytes))
      continue
    }
    const isEssential = !isLater && kind !== Kind.event && isOpening(key)
    if (kind !== Kind.tombstone) reader.skip(reader.length(isEssential ? essentialBytesMax(limits) : Infinity))
    run?.skip(reader, version)
  }
}
