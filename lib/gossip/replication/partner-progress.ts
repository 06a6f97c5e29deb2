import type { Member } from '../membership/member.js'
import type { MemberList } from '../membership/member-list.js'
import type { DigestEntry } from '../wire/digest.js'

const maxLeads = 256

/** Records that a partner is ahead of this peer in a live peer's log. */
export interface PartnerLead {
  readonly partner: string
  readonly owner: string
  /** The ID of the log. */
  readonly id: number
  /** The local replica's version when the lead was recorded. The lead is discarded once that version changes. */
  readonly version: number
}

/** Remembers one log per partner in which the partner is ahead, so that diagnostics can detect a stalled replica. */
export class PartnerProgress {
  readonly #memberList: MemberList
  readonly #leadsByPartner = new Map<string, PartnerLead>()

  constructor(memberList: MemberList) {
    this.#memberList = memberList
  }

  get size(): number {
    return this.#leadsByPartner.size
  }

  /** Called when a partner reports its version of a log. */
  record({ name: partner }: Member, { id, max }: DigestEntry): void {
    const owner = this.#memberList.getById(id)
    // Only a live owner is guaranteed to have all entries, because other peers omit those that exceed their limits.
    if (owner === undefined || max <= owner.maxVersion || !owner.isLive || owner === this.#memberList.self) return
    const known = this.#leadsByPartner.get(partner)
    if (known === undefined ? this.#leadsByPartner.size >= maxLeads : this.#isUnresolved(known)) return
    this.#leadsByPartner.set(partner, { partner, owner: owner.name, id, version: owner.maxVersion })
  }

  /** Returns the leads for which the local replica hasn't advanced, and removes the others. */
  getUnresolved(): PartnerLead[] {
    for (const [partner, lead] of this.#leadsByPartner)
      if (!this.#isUnresolved(lead)) this.#leadsByPartner.delete(partner)
    return [...this.#leadsByPartner.values()]
  }

  #isUnresolved({ partner, id, version }: PartnerLead): boolean {
    const owner = this.#memberList.getById(id)
    return (
      owner?.isLive === true && owner.maxVersion === version && this.#memberList.getByName(partner)?.isLive === true
    )
  }
}
