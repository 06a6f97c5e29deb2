import type { GossipConfig } from '../config.js'
import type { ExchangeRequests } from '../replication/exchange-requests.js'
import { LivenessState } from './member-state/liveness-state.js'
import type { Member } from './member.js'
import type { MemberList } from './member-list.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'

/**
 * Messages that are read within this time after a suspension may have been in a socket buffer for the entire
 * suspension.
 */
const staleInputPeriodMs = 1_000
/**
 * After a suspension, this peer repeatedly sends digests to the members, a batch of members at a time.
 * `queryBatchDelayMs` is the delay between batches, and `requeryDelayMs` the delay before starting over once all
 * members have been queried.
 */
const requeryDelayMs = 1_000
const queryBatchDelayMs = 100

/**
 * Detects that this process has resumed after a long suspension (sleep), and finds out which members are still running.
 *
 * The cluster forgets a member that has been gone for `forgetAfterMs`. A peer that slept through this would bring the
 * member back, along with keys that the member had deleted. Time spent asleep is therefore treated as time without
 * contact: a log isn't passed on while its owner hasn't been seen for half of `forgetAfterMs`.
 */
export class ResumeDetector {
  readonly #memberList: MemberList
  readonly #requests: ExchangeRequests
  /** The shortest gap in activity that is treated as a suspension of the process. */
  readonly #minSleepMs: number
  #activeAt: number
  #wokeAt = -Infinity
  #nextQueryAt = Infinity
  #membersToQuery: Member[] = []
  /**
   * The heartbeat of each member that hasn't been heard from since the suspension, recorded after the buffered messages
   * were read.
   */
  readonly #heartbeatsAfterResume = new Map<Member, number>()

  constructor(config: GossipConfig, memberList: MemberList, requests: ExchangeRequests, now: number) {
    this.#memberList = memberList
    this.#requests = requests
    this.#minSleepMs = Math.max(config.forgetAfterMs / 8, 2 * config.heartbeatIntervalMs + staleInputPeriodMs)
    this.#activeAt = now
  }

  get nextWake(): number {
    return this.#nextQueryAt
  }

  /** Detects a suspension from the time since the previous call. Must be called before any input is handled. */
  recordActivity(now: number): void {
    const from = this.#activeAt
    this.#activeAt = now
    if (now - from < this.#minSleepMs) return
    const memberList = this.#memberList
    memberList.staleInputPeriod = { from, until: now + staleInputPeriodMs }
    this.#wokeAt = this.#nextQueryAt = now
    this.#membersToQuery = []
    this.#heartbeatsAfterResume.clear()
    for (const member of memberList.members()) {
      if (member !== memberList.self) LivenessState.markUnverified(member, from)
    }
  }

  /** Called when a member responds to a request that was sent at `requestedAt`. */
  onResponse(member: Member, requestedAt: number, now: number): void {
    if (requestedAt >= this.#wokeAt) this.#memberList.markAliveAt(member, now, now)
  }

  tick(now: number): void {
    if (now < this.#nextQueryAt) return
    let isOver = false
    if (this.#membersToQuery.length === 0) {
      const unverified = this.#memberList.members().filter(({ liveness }) => liveness.lastSeenBeforeSleep < Infinity)
      if (now >= this.#memberList.staleInputPeriod.until)
        for (const member of unverified) this.#markAliveIfAdvanced(member, now)
      this.#membersToQuery = unverified.filter(
        ({ isLive, liveness }) => isLive && liveness.lastSeenBeforeSleep < Infinity,
      )
      isOver = unverified.length === 0 && now >= this.#memberList.staleInputPeriod.until
    }
    for (const member of this.#membersToQuery.splice(0, thresholds.maxQueriedPeers))
      this.#requests.sendDigest(member, 'regular', now)
    if (this.#membersToQuery.length > 0) thresholdHits.maxQueriedPeers++
    if (isOver) this.#heartbeatsAfterResume.clear()
    this.#nextQueryAt = isOver ? Infinity : now + (this.#membersToQuery.length > 0 ? queryBatchDelayMs : requeryDelayMs)
  }

  /**
   * Marks a member as alive if its heartbeat counter has advanced since the previous check. Other peers relay the
   * counter, so this works even if this peer can't reach the member.
   */
  #markAliveIfAdvanced(member: Member, now: number): void {
    const before = this.#heartbeatsAfterResume.get(member) ?? Infinity
    if (member.state === 'alive' && member.beat > before) this.#memberList.markAliveAt(member, now, now)
    else this.#heartbeatsAfterResume.set(member, member.beat)
  }
}
