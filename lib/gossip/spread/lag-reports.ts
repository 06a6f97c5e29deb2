import type { LegacyMode } from '../bulk/legacy-mode.js'
import type { Member } from '../membership/member.js'
import type { MemberList } from '../membership/member-list.js'
import type { DigestEntry } from '../wire/digest.js'
import { Message } from '../wire/message.js'
import { writeOffer } from '../wire/pull.js'
import { behindMs } from './flow.js'
import type { Outbox } from './outbox.js'

/**
 * Reports to a writer that its broadcasts arrive here too late. In a large cluster it hears from few of its readers, so
 * it would not notice that this one lags. The report is an offer of the writer's own log.
 */
export class LagReports {
  readonly #memberList: MemberList
  readonly #legacyMode: LegacyMode
  readonly #outbox: Outbox
  /** By log: a version that a partner had before this peer, and when that was noticed or last reported. */
  readonly #leads = new WeakMap<Member, { readonly version: number; at: number }>()

  constructor(memberList: MemberList, legacyMode: LegacyMode, outbox: Outbox) {
    this.#memberList = memberList
    this.#legacyMode = legacyMode
    this.#outbox = outbox
  }

  /** A partner has reported how much it holds of a log. */
  note({ id, max }: DigestEntry, now: number): void {
    const owner = this.#memberList.isSmall ? undefined : this.#memberList.withId(id)
    if (owner === undefined || max <= owner.maxVersion) return
    if ((this.#leads.get(owner)?.version ?? 0) <= owner.maxVersion) this.#leads.set(owner, { version: max, at: now })
  }

  /** A broadcast of a member's log has arrived. */
  heard(owner: Member, now: number): void {
    const lead = this.#memberList.isSmall ? undefined : this.#leads.get(owner)
    if (lead === undefined || lead.version <= owner.maxVersion || now < lead.at + behindMs) return
    lead.at = now
    if (!owner.isLive || !this.#legacyMode.allowsPulls(owner)) return
    this.#outbox.send('repair', owner, [writeOffer(this.#outbox.begin(Message.offer), 0, [owner], now)])
  }
}
