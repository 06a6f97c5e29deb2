import type { Member } from '../membership/member.js'
import { needsResync } from '../state/resync.js'
import type { DigestEntry } from '../wire/digest.js'

/** A log that a partner lacks, completely or in part. */
export interface Need {
  readonly member: Member
  /** Version that the partner has; 0: it needs the whole log. */
  from: number
}

/** What a partner lacks of a log that it knows as far as `entry`. */
export function needOf(member: Member, { max, gc }: DigestEntry): Need {
  return { member, from: needsResync(member, max, gc) ? 0 : max }
}

export function versionsLeft(need: Need): number {
  return need.member.maxVersion - need.from
}
