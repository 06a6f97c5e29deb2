import type { Member } from '../membership/member.js'
import type { MemberList } from '../membership/member-list.js'
import type { DigestEntry } from '../wire/digest.js'

const maxLeads = 256

/** A partner has more of a live peer's log than this peer. */
export interface PartnerLead {
  readonly partner: string
  readonly owner: string
  /** The id of the log. */
  readonly id: number
  /** The version of the copy here. The lead ends when it changes. */
  readonly version: number
}

/** Remembers one lead of each partner, so that the diagnosis can find a copy that stands still. */
export class PartnerProgress {
  readonly #memberList: MemberList
  readonly #byPartner = new Map<string, PartnerLead>()

  constructor(memberList: MemberList) {
    this.#memberList = memberList
  }

  get size(): number {
    return this.#byPartner.size
  }

  /** A partner has reported how much it holds of a log. */
  record({ name: partner }: Member, { id, max }: DigestEntry): void {
    const owner = this.#memberList.getById(id)
    // Only the owner is sure to hold all entries: other peers leave out those over their limits.
    if (owner === undefined || max <= owner.maxVersion || !owner.isLive || owner === this.#memberList.self) return
    const known = this.#byPartner.get(partner)
    if (known === undefined ? this.#byPartner.size >= maxLeads : this.#isUnresolved(known)) return
    this.#byPartner.set(partner, { partner, owner: owner.name, id, version: owner.maxVersion })
  }

  /** Returns the leads whose copies have not changed since, and forgets the others. */
  getUnresolved(): PartnerLead[] {
    for (const [partner, lead] of this.#byPartner) if (!this.#isUnresolved(lead)) this.#byPartner.delete(partner)
    return [...this.#byPartner.values()]
  }

  #isUnresolved({ partner, id, version }: PartnerLead): boolean {
    const owner = this.#memberList.getById(id)
    return (
      owner?.isLive === true && owner.maxVersion === version && this.#memberList.getByName(partner)?.isLive === true
    )
  }
}
