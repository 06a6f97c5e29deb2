import { Malformed, type Reader, type Writer } from '../wire/bytes.js'
import { readEntries, writeEntry, type DigestEntry } from '../wire/digest.js'
import type { Member } from '../membership/member.js'
import { isPeerName } from '../identity.js'
import { readName } from '../wire/message.js'

/**
 * How far the sender of a list has come with joining, as numbered on the wire.
 *
 * - `complete`: the sender holds what its cluster holds. Releases that send no state count as complete.
 * - `seeking`: the sender waits for answers of its own seeds, or for former members.
 * - `gathering`: the sender's seeds have answered, and none of them is complete.
 * - `receiving`: a complete peer has answered the sender, and is its only source.
 * - `rejected`: a seed rejects the sender. Earlier releases read that as `gathering`.
 */
export const joinStates = ['complete', 'seeking', 'gathering', 'receiving', 'rejected'] as const

export type JoinState = (typeof joinStates)[number]

/** Most sources in a list. */
export const maxSources = 16

/** How far a peer has come with joining, and whom a newcomer should ask: its donors, or else its seeds. */
export interface JoinProgress {
  readonly state: JoinState
  readonly sources: readonly string[]
}

/** The answer to a newcomer: all logs that the sender holds. A datagram names no logs and no sources. */
export interface LogList extends JoinProgress {
  readonly logs: readonly DigestEntry[]
  /** The deep sum of the sender's shared tables; 0 if the tables are empty, or travel in the logs. */
  readonly tableChecksum: number
}

/** Writes a list at the end of a message. */
export function writeLogList(
  writer: Writer,
  members: readonly Member[],
  progress: JoinProgress,
  tableChecksum: number,
  now: number,
): void {
  writer.varint(members.length)
  // A newcomer waits for each listed version. Without the owner, it can get only what this copy can pass on.
  for (const member of members) writeEntry(writer, member, now, member.isLive ? undefined : member.log?.gaplessVersion)
  if (progress.state === 'complete' && tableChecksum === 0) return
  const sources = progress.sources.filter(isPeerName).slice(0, maxSources)
  writer.u8(joinStates.indexOf(progress.state))
  writer.varint(sources.length)
  for (const name of sources) writer.text(name)
  writer.u32(tableChecksum)
}

/** Throws {@link Malformed}. */
export function readLogList(reader: Reader): LogList {
  const logs = readEntries(reader)
  if (reader.left === 0) return { logs, state: 'complete', sources: [], tableChecksum: 0 }
  const state = joinStates[reader.u8()] ?? 'gathering'
  const count = reader.varint()
  if (count > maxSources) throw new Malformed('over the limit', 'size')
  return { logs, state, sources: Array.from({ length: count }, () => readName(reader)), tableChecksum: reader.u32() }
}
