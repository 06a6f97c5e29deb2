import { randomChance, pick, type Random } from '../../common/pure/random.js'
import type { GossipConfig } from '../config.js'
import type { MemberList } from '../membership/member-list.js'
import type { Watchlist } from '../membership/watchlist.js'
import type { TableReplication } from '../tables/replication.js'
import type { GapDetector, Repair } from './gap-detector.js'
import type { Exchanges } from './exchanges.js'
import type { ExchangeRequests } from './exchange-requests.js'

/**
 * The initial interval between exchanges. It is short because a joining peer has the most to learn, and doubles up to
 * `gossipIntervalMs`.
 */
const initialIntervalMs = 50
/**
 * The maximum interval between exchanges while new peers are being discovered. It doesn't apply once the interval has
 * reached `gossipIntervalMs`.
 */
const maxDiscoveryIntervalMs = 200
/**
 * While nothing changes in the cluster, the interval between exchanges is multiplied by this factor, because heartbeats
 * also reveal differences. This doesn't apply if heartbeats are less frequent than exchanges.
 */
const quietIntervalFactor = 5
/**
 * If an interval that `quietIntervalFactor` has extended passes without a mismatch or a loss, the interval is doubled
 * once more, but not beyond this limit. Tables are compared only in exchanges, so with the default settings, the limit
 * ensures that they converge within 15 s even if one digest has to be retried.
 */
const maxIdleIntervalMs = 10_000

interface Deps {
  readonly config: GossipConfig
  readonly memberList: MemberList
  readonly random: Random
  readonly requests: ExchangeRequests
  readonly gapDetector: GapDetector
  readonly exchanges: Exchanges
  readonly watchlist: Watchlist
  readonly tables: TableReplication
}

/**
 * Decides when to compare logs with another peer in order to recover lost entries. Each comparison is called an
 * exchange, and the other peer is the partner.
 *
 * Exchanges start periodically with a random partner, and on demand when a heartbeat has an unknown summary hash or a
 * broadcast leaves a gap (see `gap-detector.ts`). `exchange-requests.ts` sends the digest that starts an exchange, and
 * `exchanges.ts` sends all other messages.
 */
export class AntiEntropy {
  readonly #deps: Deps
  #nextExchangeAt = 0
  #intervalMs = initialIntervalMs
  /** The number of known peers at the last periodic exchange. */
  #previousMemberCount = 0
  /**
   * Whether the next exchange is delayed because nothing has changed in the cluster. A delayed exchange has no timer of
   * its own, and runs when the peer wakes up to send a heartbeat.
   */
  #isBackedOff = false
  /** Whether the next exchange is delayed even longer, because nothing changed during the previous interval either. */
  #isFullyBackedOff = false
  /** The value of `#anomalyCount` at the last periodic exchange. */
  #previousAnomalyCount = 0

  constructor(deps: Deps) {
    this.#deps = deps
  }

  start(now: number): void {
    this.#nextExchangeAt = now + initialIntervalMs * (1 + this.#deps.random.unit())
  }

  get isQuiet(): boolean {
    return this.#isBackedOff
  }

  /** When the next periodic exchange is due. It can run earlier if a heartbeat is lost. */
  get nextExchangeAt(): number {
    return this.#isFullyBackedOff && this.#anomalyCount !== this.#previousAnomalyCount
      ? -Infinity
      : this.#nextExchangeAt
  }

  get nextWake(): number {
    return Math.min(this.#isBackedOff ? Infinity : this.#nextExchangeAt, this.#deps.gapDetector.nextWake)
  }

  tick(now: number): void {
    const { memberList, random, gapDetector } = this.#deps
    const repair = gapDetector.takeRepair(now)
    if (repair !== undefined) this.#sendRepairRequest(repair, now)
    if (this.#isBackedOff && !memberList.isQuiet(now)) {
      this.#isBackedOff = this.#isFullyBackedOff = false
      this.#nextExchangeAt = Math.min(this.#nextExchangeAt, now + this.#intervalMs * random.unit())
    }
    if (now >= this.#nextExchangeAt || (this.#isFullyBackedOff && this.#hasAnomalies(now))) this.exchange(now)
  }

  /** The total number of exchanges started because of a mismatch, unanswered requests and table mismatches. */
  get #anomalyCount(): number {
    const { requests, tables } = this.#deps
    return requests.counts.pulled + requests.counts.unanswered + tables.repairRequestCount
  }

  #hasAnomalies(now: number): boolean {
    return this.#anomalyCount !== this.#previousAnomalyCount || this.#deps.watchlist.isLossy(now)
  }

  #sendRepairRequest(repair: Repair, now: number): void {
    const { memberList, requests, exchanges, gapDetector } = this.#deps
    const member = memberList.getByName(repair.partner)
    if (member === undefined) return requests.sendFullDigest(repair.partner, now)
    if (!member.isLive) return
    if (repair.wants === undefined) return requests.sendDigest(member, 'repair', now)
    exchanges.requestLogs(member, repair.wants, now)
    gapDetector.retry(repair, now)
  }

  /** Starts an exchange with a random live peer, and occasionally with a dead one to detect a healed partition. */
  exchange(now: number): void {
    const { memberList, random, requests, gapDetector, exchanges } = this.#deps
    this.#scheduleNext(now)
    gapDetector.resetUnknownPeerLimit()
    exchanges.pruneUnknownPeers()
    const ring = memberList.rings[0]
    if (ring.size > 1) {
      let partner = ring.at(random.below(ring.size))
      while (partner === memberList.self) partner = ring.at(random.below(ring.size))
      if (partner !== undefined) requests.sendDigest(partner, 'regular', now)
    }
    if (memberList.stopped.size > 0 && randomChance(random, memberList.stopped.size / ring.size)) {
      const dead = pick(random, memberList.dead())
      if (dead !== undefined) requests.sendDigest(dead, 'regular', now)
    }
  }

  #scheduleNext(now: number): void {
    const { config, memberList, random } = this.#deps
    const { gossipIntervalMs, heartbeatIntervalMs } = config
    const isGrowing = memberList.size > this.#previousMemberCount && this.#intervalMs < gossipIntervalMs
    this.#intervalMs = Math.min(gossipIntervalMs, this.#intervalMs * 2, isGrowing ? maxDiscoveryIntervalMs : Infinity)
    this.#previousMemberCount = memberList.size
    const canBackOff = this.#intervalMs === gossipIntervalMs && heartbeatIntervalMs <= gossipIntervalMs
    const wasQuiet = this.#isBackedOff && !this.#hasAnomalies(now)
    this.#previousAnomalyCount = this.#anomalyCount
    this.#isBackedOff = canBackOff && memberList.isQuiet(now)
    const usualMs = this.#isBackedOff ? this.#intervalMs * quietIntervalFactor : this.#intervalMs
    this.#isFullyBackedOff = this.#isBackedOff && wasQuiet && usualMs < maxIdleIntervalMs
    const intervalMs = this.#isFullyBackedOff ? Math.min(2 * usualMs, maxIdleIntervalMs) : usualMs
    this.#nextExchangeAt = now + intervalMs * (0.9 + 0.2 * random.unit())
  }
}
