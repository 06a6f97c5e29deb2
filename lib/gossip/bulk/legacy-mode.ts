import { supportsPulls, type Member } from '../membership/member.js'
import type { MemberList } from '../membership/member-list.js'
import type { MissingRange } from './missing-range.js'

/**
 * Provides compatibility with releases up to 1.6.0, which push every bulk transfer instead of letting the receiver pull
 * it. Their pushes would starve pulls on the same link, so all peers fall back to pushes (legacy mode) while such a
 * member might be running.
 *
 * Pushes can fill a connection for longer than an event's TTL, and a pull would have to wait behind them. Peers
 * therefore keep pushing after legacy mode has turned off, until the receiver has caught up.
 */
export class LegacyMode {
  readonly #memberList: MemberList
  /** The cached result of `isOn`, which is valid until `MemberList.changes` increases. */
  #cachedIsOn: { readonly changes: number; readonly isOn: boolean } | undefined
  /**
   * Records where the latest full push to each recipient ends. The inner map has the version of each log, by log ID, at
   * the start of that push.
   */
  readonly #outgoingPushVersions = new WeakMap<Member, ReadonlyMap<number, number>>()
  /** For each log, the version up to which other peers might be pushing it to this peer. */
  readonly #incomingPushVersions = new WeakMap<Member, number>()

  constructor(memberList: MemberList) {
    this.#memberList = memberList
  }

  get isOn(): boolean {
    const memberList = this.#memberList
    if (this.#cachedIsOn === undefined || this.#cachedIsOn.changes !== memberList.changes) {
      const isOn = !supportsPulls(memberList.self) || memberList.members().some(isLegacy)
      this.#cachedIsOn = { changes: memberList.changes, isOn }
    }
    return this.#cachedIsOn.isOn
  }

  /** Whether legacy mode is off, and the member is known to support pulls. */
  allowsPulls(member: Member | undefined): boolean {
    return !this.isOn && supportsPulls(member)
  }

  // ---- as the sender

  /** Whether another peer must receive these logs in a push, even if it supports pulls. */
  requiresPush(partner: Member | undefined, needs: readonly MissingRange[]): boolean {
    if (this.isOn) return true
    const pushed = partner && this.#outgoingPushVersions.get(partner)
    return pushed !== undefined && needs.some(({ member, from }) => from < (pushed.get(member.identity.id) ?? 0))
  }

  /**
   * Records the current version of each log that is about to be pushed, so that `requiresPush` stays true until the
   * recipient has caught up. This also applies to a push that the recipient requested, because the recipient might
   * still be in legacy mode.
   */
  recordPush(partner: Member, needs: readonly MissingRange[]): void {
    this.#outgoingPushVersions.set(partner, new Map(needs.map(({ member }) => [member.identity.id, member.maxVersion])))
  }

  // ---- as the receiver

  /** Whether other peers might be pushing a log to this peer. */
  isBeingPushed(log: Member): boolean {
    return this.isOn || log.maxVersion < (this.#incomingPushVersions.get(log) ?? 0)
  }

  /** Treats a log as being pushed until it reaches `version`. */
  expectPush(log: Member, version: number): void {
    this.#incomingPushVersions.set(log, Math.max(this.#incomingPushVersions.get(log) ?? 0, version))
  }
}

/**
 * Whether a member runs a release without pulls. Dead members are included, because they may only be partitioned.
 * Capabilities arrive together with the metadata, except from release 1.0.0, which announces none.
 */
function isLegacy(member: Member): boolean {
  return member.state !== 'left' && member.introduced && !supportsPulls(member)
}
