/** Suspect, dead and alive messages: entries of their sender's log that name one heartbeat of one incarnation. */
import type { Entry, Kind } from '../state/entry.js'
import { viewValue } from '../state/value-heap.js'
import { Reader, Writer } from '../wire/bytes.js'
import { readName } from '../wire/message.js'
import type { Member } from './member.js'

/** These messages stay in their sender's log this long, for peers that missed them. */
export const membershipMessageTtlMs = 60_000

/** Appends a message about a heartbeat of a member to the own log. */
export type Announce = (kind: Kind, member: Member, beat: number, now: number) => void

export function encodeSubject({ identity }: Member, beat: number): Uint8Array {
  const writer = new Writer(64)
  writer.text(identity.name)
  writer.varint(identity.incarnation)
  writer.varint(beat)
  return writer.take()
}

/** Decodes which peer a message is about; undefined if malformed. */
export function readSubject(entry: Entry): { name: string; incarnation: number; beat: number } | undefined {
  try {
    const reader = new Reader(viewValue(entry))
    return { name: readName(reader), incarnation: reader.counter(), beat: reader.counter() }
  } catch {
    return undefined
  }
}
