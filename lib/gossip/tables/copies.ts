import { dropOldest } from '../../common/pure/bounded.js'
import type { Member } from '../membership/member.js'

/**
 * What becomes of a peer's maps and counters when it goes away: other peers have its writes (`replicated`), the rest of
 * the cluster may be missing some (`unreplicated`), or it is the cluster's last member (`last`).
 */
export type TableFate = 'replicated' | 'unreplicated' | 'last'

/** Only this many of the members that confirmed a write are remembered, because one of them is enough. */
const maxHolders = 16

/**
 * Tracks which members have confirmed this peer's latest map or counter write, so that shutdown and exit can tell
 * whether it survives. Receipts are cumulative, so a member that has the latest write also has the earlier ones.
 */
export class TableCopies {
  /** Counts the writes, so that a shutdown can tell whether the next incarnation has already written. */
  writeCount = 0
  /** Whether there is a write that would be lost without a copy on another peer. */
  #isCopyNeeded = false
  /** The version of the latest write in the local log. */
  #version = 0
  /** Whether a write may have left the log before any member read it, so that a log receipt proves nothing. */
  #isMissingFromLog = false
  readonly #holders = new Set<Member>()
  #isCutOff: boolean | undefined

  /**
   * For a peer that knows no members: whether it lost contact with the cluster (true), or outlived it (false).
   * Undefined if it hasn't had any members.
   */
  get isCutOff(): boolean | undefined {
    return this.#isCutOff
  }

  /**
   * Whether no member that may still be running has confirmed the latest write. The receipt of a member that has left
   * doesn't count, because a leaving member acknowledges the log without storing its table records.
   */
  isUnconfirmed(memberList: { getByName(name: string): Member | undefined } | undefined): boolean {
    const isCurrent = (member: Member): boolean => (memberList?.getByName(member.name) ?? member) === member
    return this.#isCopyNeeded && ![...this.#holders].some((member) => member.mayBeRunning && isCurrent(member))
  }

  onWrite(version: number): void {
    this.writeCount++
    this.#version = version
    this.#isCopyNeeded = true
    if (this.#holders.size > 0) this.#holders.clear()
  }

  /** Called when a member acknowledges the local log up to `version`. */
  onReceipt(member: Member, version: number): void {
    if (version >= this.#version && !this.#isMissingFromLog) this.#addHolder(member)
  }

  /** Called when a member's tables have the same values as the local ones. */
  onEqualTables(member: Member): void {
    this.#isMissingFromLog = false
    this.#addHolder(member)
  }

  /**
   * Called when this peer confirms a leaving member's tables. That member relies on this peer to pass its writes on, so
   * this peer needs a new sign of contact with another member, unless one is known to have the same tables.
   */
  onHandoff(hasSameTables: (member: Member) => boolean): void {
    this.#isCopyNeeded = true
    for (const member of this.#holders) if (!hasSameTables(member)) this.#holders.delete(member)
  }

  /** Called while the peer is alone, and therefore drops table records from its log. */
  onAlone(): void {
    this.#isMissingFromLog ||= this.#isCopyNeeded && this.#holders.size === 0
  }

  /** Called when a new incarnation has renumbered the log, which now ends at `version`. */
  onRenumbered(version: number): void {
    if (this.#version > 0) this.#version = version
  }

  /** Members are forgotten in the order in which they stopped, so the last one shows how this peer came to be alone. */
  onMemberForgotten(member: Member): void {
    if (member.introduced) this.#isCutOff = member.mayBeRunning
  }

  /** Called when the peer has left. If `isCopyNeeded`, the next incarnation must still replicate the writes. */
  onLeft(isCopyNeeded: boolean, isCutOff: boolean): void {
    this.#isCopyNeeded = this.#isMissingFromLog = isCopyNeeded
    this.#isCutOff = isCutOff || undefined
    this.#holders.clear()
  }

  #addHolder(member: Member): void {
    if (!member.mayBeRunning) return
    this.#holders.add(member)
    dropOldest(this.#holders, maxHolders)
  }
}
