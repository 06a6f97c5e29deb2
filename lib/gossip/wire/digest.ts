import { Malformed } from './bytes.js'
import type { Reader, Writer } from './bytes.js'
import type { Member } from '../membership/member.js'

/**
 * How much of one log the sender of a digest knows. Logs are named by a 48-bit hash of name and incarnation, which
 * keeps entries at about 10 bytes.
 */
export interface DigestEntry {
  readonly id: number
  readonly max: number
  readonly gc: number
  /** Whether the sender holds the owner for alive. */
  readonly alive: boolean
  /** The sender is already receiving this log from another peer. */
  readonly incoming: boolean
}

/** Smallest size of an entry. */
export const entryBytesMin = 8
/** Largest size of an entry. */
export const entryBytesMax = 6 + 8 + 8

export function writeEntry(writer: Writer, member: Member, now: number, max: number = member.maxVersion): void {
  writer.u48(member.identity.id)
  writer.varint(max)
  writer.varint(member.gcVersion * 4 + (member.isLive ? 2 : 0) + (member.contact.incomingUntil > now ? 1 : 0))
}

/** Writes the entry of an unknown log. */
export function writeUnknown(writer: Writer, id: number): void {
  writer.u48(id)
  writer.varint(0)
  writer.varint(0)
}

export function readEntry(reader: Reader): DigestEntry {
  const id = reader.u48()
  const max = reader.counter()
  const flagged = reader.varint()
  return { id, max, gc: Math.floor(flagged / 4), alive: flagged % 4 >= 2, incoming: flagged % 2 === 1 }
}

/** Reads a list of entries. The count is checked against the remaining bytes before anything is allocated. */
export function readEntries(reader: Reader): DigestEntry[] {
  const count = reader.varint()
  if (count * entryBytesMin > reader.left) throw new Malformed('ends too early')
  const entries: DigestEntry[] = []
  for (let i = 0; i < count; i++) entries.push(readEntry(reader))
  return entries
}

/** Writes a list of entries: their count, then each entry. */
export function writeEntries(writer: Writer, members: readonly Member[], now: number): void {
  writer.varint(members.length)
  for (const member of members) writeEntry(writer, member, now)
}
