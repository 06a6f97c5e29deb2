import type { GossipConfig } from '../config.js'
import type { Heartbeats } from './heartbeats.js'
import type { Member } from './member.js'
import type { MemberList } from './member-list.js'
import type { HeartbeatRotation } from './heartbeat-rotation.js'
import type { Watchlist } from './watchlist.js'

/**
 * The maximum distance on the ring, in members, at which a peer acts as a backup for observers that have gone silent.
 */
const maxRingDistance = 16

/**
 * Decides when this peer acts as a backup for observers that have gone silent (a "stand-in" in ALGORITHM.md).
 * Correlated failures, such as losing every process on a machine, can leave a peer with too few observers to confirm a
 * suspicion, or with none at all.
 */
export class BackupObserver {
  readonly #config: GossipConfig
  readonly #memberList: MemberList
  readonly #rotation: HeartbeatRotation
  readonly #heartbeats: Heartbeats
  readonly #watchlist: Watchlist
  /** The earliest time for the next connectivity test. */
  #nextConnectivityTestAt = -Infinity
  #awaitsEcho = false
  /** How much later than planned the latest connectivity test started. */
  #testDelayMs = 0

  constructor(
    config: GossipConfig,
    memberList: MemberList,
    rotation: HeartbeatRotation,
    heartbeats: Heartbeats,
    watchlist: Watchlist,
  ) {
    this.#config = config
    this.#memberList = memberList
    this.#rotation = rotation
    this.#heartbeats = heartbeats
    this.#watchlist = watchlist
  }

  /** When to test this peer's own connectivity, which is once the heartbeats of two watched members are overdue. */
  get dueAt(): number {
    if (this.#memberList.liveCount <= this.#watchlist.regularMembers.length) return Infinity
    return Math.max(this.#nextConnectivityTestAt, this.#twoMembersOverdueAt)
  }

  get #twoMembersOverdueAt(): number {
    return getSecondOldestHeartbeat(this.#watchlist.regularMembers) + this.#rotation.overdueMs
  }

  /**
   * Tests this peer's own connectivity by requesting an echo message from its observers. Until an echo arrives, this
   * peer may be the one that is cut off, so it must not suspect additional members.
   *
   * @param soonest the earliest time at which this check could have run, if a timer had been set for `dueAt`. Any delay
   *   since then is added to the time that the additional members have been silent, so that not setting the timer
   *   doesn't slow down failure detection.
   */
  check(soonest: number, now: number): void {
    if (now < this.dueAt) return
    this.#testDelayMs = Math.max(0, now - Math.max(this.dueAt, soonest))
    this.#nextConnectivityTestAt = now + 2 * this.#config.heartbeatIntervalMs
    this.#awaitsEcho = true
    for (const member of this.#heartbeats.observers) this.#heartbeats.ping(member, now)
  }

  /**
   * Handles an echo message, which proves that this peer isn't cut off. Starts watching additional members, because the
   * members with overdue heartbeats may be their only observers.
   */
  onEcho(now: number): void {
    const isNeeded = this.#awaitsEcho && now >= this.#twoMembersOverdueAt
    this.#awaitsEcho = false
    if (!isNeeded) return
    const { rings, self } = this.#memberList
    for (const member of rings[0].preceding(self, maxRingDistance))
      this.#watchlist.watchTemporarily(member, now, this.#testDelayMs)
  }

  /** Whether this peer is among a suspect's first `count` successors on the ring, not counting other suspects. */
  isNeededFor(suspect: Member, count: number): boolean {
    const { rings, self } = this.#memberList
    return rings[0]
      .following(suspect, maxRingDistance)
      .filter(({ state }) => state === 'alive')
      .slice(0, count)
      .includes(self)
  }

  /**
   * Whether a suspicion is old enough for a backup observer to confirm it. A backup is no faster than the regular
   * observers would have been, so a stalled peer has just as long to refute the suspicion.
   */
  canConfirm(suspectedAt: number, probedAt: number, now: number): boolean {
    const { heartbeatIntervalMs } = this.#config
    return now >= suspectedAt + 1.5 * heartbeatIntervalMs && now >= probedAt + heartbeatIntervalMs / 2
  }
}

/** Returns the second-oldest of these members' last heartbeat times. */
function getSecondOldestHeartbeat(members: readonly Member[]): number {
  let first = Infinity
  let second = Infinity
  for (const { liveness } of members) {
    const at = liveness.detector?.lastHeartbeat ?? Infinity
    second = Math.min(second, Math.max(first, at))
    first = Math.min(first, at)
  }
  return second
}
