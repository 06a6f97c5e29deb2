/**
 * Encodes suspect, dead and alive messages. Each is an entry in its sender's log, and refers to one heartbeat of one
 * incarnation.
 */
import type { Entry, Kind } from '../state/entry.js'
import { viewValue } from '../state/value-heap.js'
import { Reader, Writer } from '../wire/bytes.js'
import { readName } from '../wire/message.js'
import type { Member } from './member.js'

/** How long a suspect, dead or alive message stays in its sender's log, for peers that missed the broadcast. */
export const membershipMessageTtlMs = 60_000

/** Appends a suspect, dead or alive message about a member's heartbeat to the local log. */
export type Announce = (kind: Kind, member: Member, beat: number, now: number) => void

export function encodeMembershipMessage({ identity }: Member, beat: number): Uint8Array {
  const writer = new Writer(64)
  writer.text(identity.name)
  writer.varint(identity.incarnation)
  writer.varint(beat)
  return writer.take()
}

/** Decodes which peer a membership message is about. Returns undefined if it is malformed. */
export function decodeMembershipMessage(entry: Entry): { name: string; incarnation: number; beat: number } | undefined {
  try {
    const reader = new Reader(viewValue(entry))
    return { name: readName(reader), incarnation: reader.counter(), beat: reader.counter() }
  } catch {
    return undefined
  }
}
