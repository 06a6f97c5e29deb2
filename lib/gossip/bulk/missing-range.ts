import type { Member } from '../membership/member.js'
import { needsResync } from '../state/resync.js'
import type { DigestEntry } from '../wire/digest.js'

/** A log in which a partner is missing some or all entries. */
export interface MissingRange {
  readonly member: Member
  /** The version that the partner has, or 0 if it needs the whole log. */
  from: number
}

/** Returns what a partner is missing from a log, given its digest entry for that log. */
export function getMissingRange(member: Member, { max, gc }: DigestEntry): MissingRange {
  return { member, from: needsResync(member, max, gc) ? 0 : max }
}

export function versionsLeft(need: MissingRange): number {
  return need.member.maxVersion - need.from
}
