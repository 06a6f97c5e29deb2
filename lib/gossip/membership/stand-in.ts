import type { GossipConfig } from '../config.js'
import type { Heartbeats } from './heartbeats.js'
import type { Member } from './member.js'
import type { MemberList } from './member-list.js'
import type { Turns } from './turns.js'
import type { Watchlist } from './watchlist.js'

/** How far along the ring a peer stands in for silent observers. */
const reach = 16

/**
 * Decides when this peer stands in for observers that are silent themselves. Peers fail together, as the processes of
 * one machine do. Some are then left with too few observers to confirm a suspicion, or with none.
 */
export class StandIn {
  readonly #config: GossipConfig
  readonly #memberList: MemberList
  readonly #turns: Turns
  readonly #heartbeats: Heartbeats
  readonly #watchlist: Watchlist
  /** When to test the own network again, at the earliest. */
  #pausedUntil = -Infinity
  #awaitsEcho = false
  /** How much later than planned the echo was requested. */
  #lateMs = 0

  constructor(
    config: GossipConfig,
    memberList: MemberList,
    turns: Turns,
    heartbeats: Heartbeats,
    watchlist: Watchlist,
  ) {
    this.#config = config
    this.#memberList = memberList
    this.#turns = turns
    this.#heartbeats = heartbeats
    this.#watchlist = watchlist
  }

  /** When to ask for an echo: once two watched members are overdue. */
  get dueAt(): number {
    if (this.#memberList.liveCount <= this.#watchlist.regular.length) return Infinity
    return Math.max(this.#pausedUntil, this.#twoOverdueAt)
  }

  get #twoOverdueAt(): number {
    return secondSilentSince(this.#watchlist.regular) + this.#turns.overdueMs
  }

  /**
   * Asks the own observers for an echo. Without one, this peer may be cut off itself, and must not suspect more.
   *
   * @param soonest the earliest time at which a timer for `dueAt` could have run this check. Any delay since then
   * counts as silence of the further members, so that saving the timer does not slow down their detection.
   */
  check(soonest: number, now: number): void {
    if (now < this.dueAt) return
    this.#lateMs = Math.max(0, now - Math.max(this.dueAt, soonest))
    this.#pausedUntil = now + 2 * this.#config.heartbeatIntervalMs
    this.#awaitsEcho = true
    for (const member of this.#heartbeats.observers) this.#heartbeats.ping(member, now)
  }

  /** Handles an echo. Watches further members: the overdue ones may be their only observers. */
  answered(now: number): void {
    const isNeeded = this.#awaitsEcho && now >= this.#twoOverdueAt
    this.#awaitsEcho = false
    if (!isNeeded) return
    const { rings, self } = this.#memberList
    for (const member of rings[0].preceding(self, reach)) this.#watchlist.watchTemporarily(member, now, this.#lateMs)
  }

  /** Whether this peer is one of the first `count` after a suspect that are no suspects themselves. */
  isNeededFor(suspect: Member, count: number): boolean {
    const { rings, self } = this.#memberList
    return rings[0]
      .following(suspect, reach)
      .filter(({ state }) => state === 'alive')
      .slice(0, count)
      .includes(self)
  }

  /**
   * Whether a suspicion has lasted long enough for a stand-in to confirm it. The regular observers would not have been
   * faster, so a stalled peer has the same time to refute it.
   */
  canConfirm(suspectedAt: number, probedAt: number, now: number): boolean {
    const { heartbeatIntervalMs } = this.#config
    return now >= suspectedAt + 1.5 * heartbeatIntervalMs && now >= probedAt + heartbeatIntervalMs / 2
  }
}

/** Time of the second oldest among the latest heartbeats of the members. */
function secondSilentSince(members: readonly Member[]): number {
  let first = Infinity
  let second = Infinity
  for (const { liveness } of members) {
    const at = liveness.detector?.lastHeartbeat ?? Infinity
    second = Math.min(second, Math.max(first, at))
    first = Math.min(first, at)
  }
  return second
}
