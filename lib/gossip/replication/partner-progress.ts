import type { Member } from '../membership/member.js'
import type { MemberList } from '../membership/member-list.js'
import type { DigestEntry } from '../wire/digest.js'

const maxTrackedPeers = 256

/** Records that another peer (`partner`) has more of a live owner's log than this peer has. */
export interface PartnerLead {
  readonly partner: string
  readonly owner: string
  /** The ID of the log. */
  readonly id: number
  /** The local replica's version when this record was created. The record is discarded once that version changes. */
  readonly version: number
}

/**
 * Tracks the peers that have more of some log than this peer does, so that diagnostics can detect a stalled replica. It
 * remembers one such log per peer.
 */
export class PartnerProgress {
  readonly #memberList: MemberList
  readonly #leadsByPartner = new Map<string, PartnerLead>()

  constructor(memberList: MemberList) {
    this.#memberList = memberList
  }

  get size(): number {
    return this.#leadsByPartner.size
  }

  /** Called when another peer reports its version of a log. */
  record({ name: partner }: Member, { id, max }: DigestEntry): void {
    const owner = this.#memberList.getById(id)
    // Ignore logs whose owner is gone. Only the owner is sure to have all entries, because other peers don't store
    // those that exceed their size limits.
    if (owner === undefined || max <= owner.maxVersion || !owner.isLive || owner === this.#memberList.self) return
    const known = this.#leadsByPartner.get(partner)
    if (known === undefined ? this.#leadsByPartner.size >= maxTrackedPeers : this.#isUnresolved(known)) return
    this.#leadsByPartner.set(partner, { partner, owner: owner.name, id, version: owner.maxVersion })
  }

  /** Returns the records of logs in which the local replica still hasn't advanced, and removes the others. */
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
