import type { Member } from '../membership/member.js'
import { needsResync } from '../state/resync.js'
import type { DigestEntry } from '../wire/digest.js'

/** A log in which another peer is missing some or all entries. */
export interface MissingRange {
  readonly member: Member
  /** The version that the other peer has, or 0 if it needs the whole log. */
  from: number
  /** Whether the other peer has asked for a snapshot of the log; see `state/snapshot.ts`. */
  wantsSnapshot?: boolean
}

/** Returns the range of a log that another peer is missing, given that peer's digest entry for the log. */
export function getMissingRange(member: Member, { max, gc }: DigestEntry): MissingRange {
  return { member, from: needsResync(member, max, gc) ? 0 : max }
}

export function countMissingVersions(need: MissingRange): number {
  return need.member.maxVersion - need.from
}
