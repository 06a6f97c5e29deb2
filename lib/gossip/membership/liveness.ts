import { Reader, Writer } from '../wire/bytes.js'
import type { GossipConfig } from '../config.js'
import { readEntries, writeEntries } from '../wire/digest.js'
import type { DigestEntry } from '../wire/digest.js'
import type { Send } from '../effects.js'
import { Kind } from '../state/entry.js'
import type { Entry } from '../state/entry.js'
import type { Member, Suspicion } from './member.js'
import type { Mesh } from './mesh.js'
import { Message, readName } from '../wire/message.js'
import type { Header } from '../wire/message.js'
import type { EffectQueue } from '../effect-queue.js'
import { connectedUsual, Neighbours } from './neighbours.js'
import { PhiAccrualDetector } from './phi.js'
import type { Outbox } from '../spread/outbox.js'
import { happens, shuffle } from '../../common/pure/random.js'
import type { Random } from '../../common/pure/random.js'
import { StandIn } from './stand-in.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import { valueOf } from '../state/value-heap.js'

/** Suspect, dead and alive messages stay in their sender's log this long, for peers that missed them. */
export const membershipEntryMs = 60_000
/** Observers that must confirm a suspicion for the shortest timeout (K in Lifeguard). */
const confirmationsWanted = 2
/** Earlier releases expect heartbeats from this number of peers before them on the ring. */
const observersBefore = 8
/** From so many observers on, each heartbeat goes to every other one, so that each receives every second heartbeat. */
const alternatingMin = 4
/**
 * How many later heartbeats other peers can know of a silent member: its other observers, if this one missed its
 * latest, and its partners in exchanges, if this peer is no regular observer.
 */
const othersBeats = 3
const partnersBeats = 10
/** Up to this many live peers, neighbours are looked up again after `settleMsSmall`. */
const smallCluster = 8
/** Bound on the observers counted for one suspicion. */
const observersMax = 16
/** Highest heartbeat accepted in a suspicion. The suspect must be able to answer with a higher one. */
const claimedBeatMax = 2 ** 40
/** How often an observer must echo a heartbeat, which shows that datagrams get through. */
const echoEveryMs = 10_000
/**
 * Neighbours are looked up again once the rings have not changed for `settleMs`, or after `settleMsMax`. While many
 * peers join, that avoids connections to neighbours of a few milliseconds. In small clusters neighbours rarely change,
 * and `settleMsSmall` is enough.
 */
const settleMs = 500
const settleMsMax = 1_500
const settleMsSmall = 30
/** So many suspects at once look like a partition. */
const suspectsInPartition = 3
/** Peers that are then watched in addition, and for how long no others are. */
const watchedInPartition = 24
const partitionMs = 2_000
/** A peer that leaves closes its connections itself, once its last messages are sent. Later, they are dropped here. */
const partingMs = 1_000
/** Chance that a heartbeat is sent as a datagram too, while datagrams to that peer go unanswered. */
const retryDatagramChance = 0.1
/** A connection counts as lagging when bytes have been unanswered for this long. */
const unansweredMsMin = 1_500
/** Time between two checks while a heartbeat is late. */
const lateCheckMs = 100
/** Bound on the pings of one member. With fewer, a lossy network would lose all that precede a suspicion. */
const pingsPerInterval = 6
/** Peers that receive a follow-up heartbeat. With one, a single further loss would defeat it. */
const followUps = 2

/** What a heartbeat says about the logs that its sender knows. */
export interface HeartbeatSummary {
  /** One number for everything the sender knows; see `lib/gossip/spread/summary.ts`. */
  readonly summary: number
  /** Some of the logs that changed lately. */
  readonly recent: readonly DigestEntry[]
}

/** Appends a membership message to the own log. */
export type Announce = (kind: Kind, value: Uint8Array, lifetimeMs: number, now: number) => void

/**
 * Detects failed peers.
 *
 * Each peer sends its heartbeat, a counter, to the peers that follow it on the ring. These are its observers. Each
 * observer runs a phi accrual detector on the heartbeats.
 *
 *     alive ──silence, no answer to a probe──▶ suspect ──timeout──▶ dead
 *       ▲                                         │                   │
 *       └──────────── a higher heartbeat ─────────┴───────────────────┘
 *
 * Suspicions spread to all peers as entries of the observer's log. Each further observer that confirms one shortens its
 * timeout (Lifeguard: Dadgar, Phillips, Currey, arXiv 1707.00788). The suspect refutes it with a higher heartbeat. A
 * refused connection shows that the process has ended, so the peer is dead at once. `neighbours.ts` and `stand-in.ts`
 * find the peers that fail together with their observers.
 *
 * A dead peer becomes alive only with a heartbeat above the one at its death. So late or replayed messages cannot
 * revive it.
 */
export class Liveness {
  readonly #config: GossipConfig
  readonly #mesh: Mesh
  readonly #outbox: Outbox
  readonly #effects: EffectQueue
  readonly #random: Random
  readonly #announce: Announce
  readonly #revived: (member: Member, now: number) => void
  readonly #stopped: ((member: Member) => void) | undefined
  readonly #neighbours: Neighbours
  readonly #standIn: StandIn
  /** Peers that follow this one on the ring, and receive its heartbeats. At most `observers`. */
  #observers: Member[] = []
  /** Whether the observers take turns; see `alternatingMin`. */
  #alternates = false
  /** Which observers receive the next heartbeat: those with an even or an odd position in `#observers`. */
  #turn: 0 | 1 = 0
  /** Names of the observers that can share one datagram, by turn: usually all of them. */
  #datagramNames: [string[], string[]] = [[], []]
  /** `#datagramNames` is valid until this time, and while `outbox.closures` equals `#closures`. */
  #datagramNamesUntil = -Infinity
  #closures = 0
  /** Peers that precede this one on the ring. At most `observers`. */
  #watched: Member[] = []
  /** Other peers, watched because they left an exchange unanswered. */
  readonly #watchedForNow = new Set<Member>()
  readonly #suspects = new Set<Member>()
  /** Peers that have left and may still be connected, and since when. */
  readonly #parting = new Map<string, number>()
  /** When to look for further peers beyond a partition, at the earliest. */
  #nextSurvey = -Infinity
  /** Peers whose connection leaves bytes unanswered, and since when. Bounded by the number of connections. */
  readonly #unansweredSince = new Map<string, number>()
  /** Heartbeat of the latest refutation. */
  #refutedAt = 0
  /** Dead members to contact, because another one came back. Bounded by the number of members. */
  #deadToProbe: Member[] = []
  /** When the rings began to change, and when to look up the neighbours again. */
  #changedAt: number | undefined
  #neighboursDue = Infinity
  /** When to send the next follow-up heartbeat, and when the last one left; see `followUp`. */
  #followUpDue = Infinity
  #followedUpAt = -Infinity
  #nextHeartbeat = 0
  #nextCheck = 0
  #lastCheck = 0

  constructor(parts: {
    config: GossipConfig
    mesh: Mesh
    outbox: Outbox
    effects: EffectQueue
    random: Random
    announce: Announce
    /** Called when a dead member has contacted this peer: the others may not know that it is alive. */
    revived: (member: Member, now: number) => void
    /** Called when a member has died or left. */
    stopped?: (member: Member) => void
  }) {
    this.#config = parts.config
    this.#mesh = parts.mesh
    this.#outbox = parts.outbox
    this.#effects = parts.effects
    this.#random = parts.random
    this.#announce = parts.announce
    this.#revived = parts.revived
    this.#stopped = parts.stopped
    this.#neighbours = new Neighbours(parts.mesh, parts.effects)
    this.#standIn = new StandIn(parts.config, parts.mesh)
  }

  start(now: number): void {
    // Peers that start together must not send their heartbeats together.
    this.#nextHeartbeat = now + this.#random.unit() * this.#config.heartbeatIntervalMs
    this.#nextCheck = now + this.#config.heartbeatIntervalMs
    this.#lastCheck = now
    this.#deadToProbe = []
    this.#changedAt = undefined
    this.#neighboursDue = now
    this.#observers = []
    this.#datagramNamesUntil = -Infinity
    this.#watched = []
    this.#watchedForNow.clear()
    this.#suspects.clear()
    this.#unansweredSince.clear()
    this.#parting.clear()
  }

  /** The nearest peers on the ring. The host keeps a connection to each. */
  get neighbours(): ReadonlySet<Member> {
    return this.#neighbours.members
  }

  /** Names of the live observers that heartbeats reach only over a connection. */
  get observersWithoutUDP(): string[] {
    return this.#observers
      .filter((member) => member.state === 'alive' && !this.#outbox.datagramsReach(member))
      .map(({ name }) => name)
  }

  get nextWake(): number {
    return Math.min(this.#nextHeartbeat, this.#nextCheck, this.#neighboursDue, this.#neighbours.due, this.#followUpDue)
  }

  // ---- timers

  tick(now: number): void {
    if (this.#mesh.ringsChanged) {
      this.#mesh.ringsChanged = false
      this.#changedAt ??= now
      const few = this.#mesh.liveCount <= smallCluster
      this.#neighboursDue = few ? now + settleMsSmall : Math.min(this.#changedAt + settleMsMax, now + settleMs)
    }
    if (now >= this.#neighbours.due) this.#replaceNeighbours(now)
    if (now >= this.#neighboursDue) this.#updateNeighbours(now)
    if (now >= this.#followUpDue) this.#sendFollowUp(now)
    const isHeartbeatDue = now >= this.#nextHeartbeat
    if (isHeartbeatDue) {
      this.#sendHeartbeats(now)
      const { heartbeatIntervalMs } = this.#config
      this.#nextHeartbeat = now + heartbeatIntervalMs * (0.95 + 0.1 * this.#random.unit())
    }
    // Checking with each heartbeat saves most of the wake-ups for checks.
    if (isHeartbeatDue || now >= this.#nextCheck) this.#check(now)
  }

  #replaceNeighbours(now: number): void {
    // Without a message to send, the host may wait for the other side to dial.
    for (const { name } of this.#neighbours.replace()) {
      this.#outbox.stream('liveness', name, [this.#writeHeartbeat(true, now)])
    }
  }

  #updateNeighbours(now: number): void {
    this.#changedAt = undefined
    this.#neighboursDue = Infinity
    const ring = this.#mesh.rings[0]
    const { self } = this.#mesh
    const before = new Set(this.#observers)
    const { observers } = this.#config
    const areEnough = this.#mesh.allUnderstand('observers')
    this.#observers = ring.following(self, areEnough ? observers : Math.max(observers, observersBefore))
    this.#alternates = areEnough && this.#observers.length >= alternatingMin
    if (!this.#alternates) this.#turn = 0
    this.#datagramNamesUntil = -Infinity
    const watched = ring.preceding(self, observers)
    for (const member of this.#watched) {
      if (!watched.includes(member) && !member.contact.watchedForNow) member.editContact().detector = undefined
    }
    for (const member of watched) this.#watch(member, now)
    this.#watched = watched
    // Peers of earlier releases keep more connections. They must receive the leave message over each.
    const kept = areEnough ? connectedUsual : Infinity
    this.#neighbours.set([...this.#observers.slice(0, kept), ...watched.slice(0, kept)])
    for (const member of this.#observers) if (!before.has(member)) this.#sendHeartbeat(member, now, false)
  }

  #watch(member: Member, now: number): void {
    if (member.contact.detector !== undefined) return
    const { heartbeatIntervalMs, minDeviationMs, acceptablePauseMs } = this.#config
    const detector = new PhiAccrualDetector({
      firstIntervalMs: heartbeatIntervalMs,
      minDeviationMs,
      acceptablePauseMs,
    })
    detector.expect(now)
    member.editContact().detector = detector
  }

  #sendHeartbeats(now: number): void {
    this.#mesh.self.beat++
    // Checking each observer for every heartbeat would take most of the time.
    if (now > this.#datagramNamesUntil || this.#outbox.closures !== this.#closures) this.#groupObservers(now)
    this.#outbox.datagrams('liveness', this.#datagramNames[this.#turn], [this.#writeHeartbeat(false, now)])
    if (this.#alternates) this.#turn = this.#turn === 0 ? 1 : 0
  }

  /** Finds the observers that can share one datagram, and sends the others their heartbeat separately. */
  #groupObservers(now: number): void {
    this.#datagramNames = [[], []]
    this.#datagramNamesUntil = Infinity
    this.#closures = this.#outbox.closures
    for (const [i, member] of this.#observers.entries()) {
      const turn = this.#alternates && i % 2 === 1 ? 1 : 0
      const answerUntil = member.contact.answeredAt + echoEveryMs
      if (now <= answerUntil && this.#outbox.datagramsReach(member)) {
        this.#datagramNames[turn].push(member.name)
        this.#datagramNamesUntil = Math.min(this.#datagramNamesUntil, answerUntil)
      } else {
        this.#datagramNamesUntil = -Infinity
        if (turn === this.#turn) this.#sendHeartbeat(member, now, now > answerUntil)
      }
    }
  }

  #sendHeartbeat(member: Member, now: number, wantsEcho: boolean): void {
    const parts = [this.#writeHeartbeat(wantsEcho, now)]
    if (this.#outbox.datagramsReach(member)) {
      this.#outbox.datagram('liveness', member.name, parts)
      if (wantsEcho) this.#outbox.asked(member)
      return
    }
    this.#outbox.stream('liveness', member.name, parts)
    // Try datagrams again occasionally.
    if (!this.#config.udp || !happens(this.#random, retryDatagramChance)) return
    this.#outbox.datagram('liveness', member.name, parts)
  }

  /**
   * Schedules an extra heartbeat after a broadcast. It lists the changed log, so a peer that both rings missed repairs
   * the loss without waiting for a regular one. Small clusters have too few hops for that to be worth it.
   */
  followUp(now: number): void {
    if (this.#followUpDue < Infinity || this.#mesh.liveCount <= smallCluster) return
    const { heartbeatIntervalMs } = this.#config
    // An earlier one could overtake the broadcast, and cause needless repairs.
    this.#followUpDue = Math.max(now + heartbeatIntervalMs / 4, this.#followedUpAt + heartbeatIntervalMs / 2)
  }

  /** It goes against the direction of heartbeats, so that it disturbs the intervals of no detector. */
  #sendFollowUp(now: number): void {
    this.#followUpDue = Infinity
    this.#followedUpAt = now
    const parts = [this.#writeHeartbeat(false, now)]
    const {
      rings: [ring],
      self,
    } = this.#mesh
    for (const member of ring.preceding(self, followUps)) this.#outbox.send('liveness', member, parts)
  }

  #writeHeartbeat(wantsEcho: boolean, now: number): Uint8Array {
    const message = this.#outbox.begin(Message.heartbeat)
    message.u8(wantsEcho ? 1 : 0)
    message.u48(this.#mesh.summaryValue(now))
    const { self } = this.#mesh
    let recent = this.#mesh.recentlyChanged(now)
    recent = recent.filter((member) => member !== self && this.#mesh.isShared(member, now))
    if (recent.length > thresholds.heartbeatLogsMax) {
      crossings.heartbeatLogsMax++
      recent = shuffle(this.#random, recent).slice(0, thresholds.heartbeatLogsMax)
    }
    writeEntries(message, recent, now)
    return message.take()
  }

  /** Asks a member for an answer by the cheapest route, unless it was asked just before. */
  #ping(member: Member, now: number): void {
    if (now - member.contact.probedAt < this.#config.heartbeatIntervalMs / pingsPerInterval) return
    member.editContact().probedAt = now
    this.#outbox.send('liveness', member, [this.#writeHeartbeat(true, now)])
  }

  /** Asks a member for an answer, by datagram and over the connection. */
  #probe(member: Member, now: number): void {
    member.editContact().probedAt = now
    const parts = [this.#writeHeartbeat(true, now)]
    if (this.#config.udp) this.#outbox.datagram('liveness', member.name, parts)
    this.#outbox.stream('liveness', member.name, parts)
  }

  /** Checks all watched peers, and suspicions whose timeout may have passed. */
  #check(now: number): void {
    for (const [name, since] of this.#parting) {
      if (now < since + partingMs) continue
      this.#parting.delete(name)
      if (this.#mesh.named(name)?.isLive !== true) this.#effects.drop(name)
    }
    // A late check means that this process was stalled and could not receive heartbeats. Do not blame the others for
    // that.
    const stalledMs = now - Math.max(this.#nextCheck, this.#lastCheck)
    const stalled = stalledMs > this.#config.heartbeatIntervalMs / 2
    // Earliest time at which a heartbeat can be late.
    let lateAt = Infinity
    if (stalled) this.#forgive(stalledMs, now)
    if (now >= this.#standIn.dueAt(this.#watched, this.#overdueMs)) {
      this.#standIn.asked(now)
      for (const member of this.#observers) this.#ping(member, now)
    }
    for (const list of [this.#watched, this.#watchedForNow]) {
      for (const member of list) {
        const { detector, watchedForNow } = member.contact
        if (!member.isLive || detector === undefined) {
          this.#watchedForNow.delete(member)
          continue
        }
        const quietUntil = (detector.lastHeartbeat ?? now) + this.#usualSilenceMs
        // A member that is watched for now sends no heartbeats here unless it is asked.
        lateAt = Math.min(lateAt, watchedForNow ? now : quietUntil)
        if (now >= quietUntil) this.#onSilence(member, detector, now)
        else if (watchedForNow) this.#ping(member, now)
      }
    }
    for (const member of this.#suspects) {
      const { suspicion } = member.contact
      if (suspicion === undefined || !member.isLive) {
        this.#suspects.delete(member)
        continue
      }
      lateAt = now
      this.#confirmAsStandIn(member, suspicion, now)
      const mine = suspicion.observers.has(this.#mesh.self.name)
      // Peers that do not observe the suspect leave the decision to its observers for twice as long.
      if (now - suspicion.since < this.#suspicionTimeoutMs(suspicion.observers.size) * (mine ? 1 : 2)) continue
      this.#declareDead(member, mine, now)
    }
    for (const member of this.#deadToProbe.splice(0, thresholds.deadProbesMax)) {
      if (member.state === 'dead') this.#outbox.send('liveness', member, [this.#writeHeartbeat(true, now)])
    }
    if (this.#deadToProbe.length > 0) {
      crossings.deadProbesMax++
      lateAt = now
    }
    this.#lastCheck = now
    const { heartbeatIntervalMs } = this.#config
    const soonest = now + (lateAt <= now ? lateCheckMs : heartbeatIntervalMs / 2)
    // The next heartbeat, with its check, comes within 1.05 intervals.
    const standInAt = this.#standIn.dueAt(this.#watched, this.#overdueMs)
    this.#nextCheck = Math.max(soonest, Math.min(lateAt, standInAt, now + heartbeatIntervalMs * 1.1))
  }

  /** Subtracts an own stall from all silences and suspicions. Some began only after it, with the input that waited. */
  #forgive(stalledMs: number, now: number): void {
    for (const { contact } of new Set([...this.#watched, ...this.#watchedForNow])) {
      contact.detector?.forgive(stalledMs, now)
    }
    for (const {
      contact: { suspicion },
    } of this.#suspects) {
      if (suspicion === undefined) continue
      suspicion.since = Math.min(now, suspicion.since + stalledMs)
      suspicion.unansweredSince = undefined
    }
  }

  /** After this silence, a heartbeat is lost or late. */
  get #overdueMs(): number {
    return this.#config.heartbeatIntervalMs * (this.#alternates ? 2.2 : 1.2)
  }

  /** Shorter silences cause no probe. */
  get #usualSilenceMs(): number {
    return this.#overdueMs + this.#config.acceptablePauseMs / 2
  }

  /** Observers that take turns begin to probe later, so they also suspect later. */
  get #patienceMs(): number {
    return this.#alternates ? this.#config.suspicionMinMs / 4 : 0
  }

  /** Probes a silent member, and suspects it once phi reaches the threshold. */
  #onSilence(member: Member, detector: PhiAccrualDetector, now: number): void {
    const { heartbeatIntervalMs, phiThreshold } = this.#config
    const { probedAt, suspicion } = member.contact
    if (now - probedAt >= heartbeatIntervalMs / 2) this.#probe(member, now)
    if (detector.phi(now - this.#patienceMs) >= phiThreshold && !suspicion?.observers.has(this.#mesh.self.name)) {
      this.#announceSuspicion(member, this.#latestBeat(member), now)
    }
  }

  /** Probes a suspect in place of an observer that is a suspect too. Confirms the suspicion if no answer comes. */
  #confirmAsStandIn(member: Member, suspicion: Suspicion, now: number): void {
    const { observers } = suspicion
    if (observers.size > confirmationsWanted || observers.has(this.#mesh.self.name)) return
    if (this.#watched.includes(member) || !this.#standIn.isNeededFor(member, confirmationsWanted + 1)) return
    if (suspicion.unansweredSince === undefined) {
      suspicion.unansweredSince = now
      this.#probe(member, now)
    } else if (this.#standIn.canConfirm(suspicion.since, suspicion.unansweredSince, now)) {
      this.#announceSuspicion(member, suspicion.beat, now)
    } else this.#ping(member, now)
  }

  #announceSuspicion(member: Member, beat: number, now: number): void {
    this.#announce(Kind.suspect, this.#encodeSubject(member, beat), membershipEntryMs, now)
    this.#suspect(member, beat, this.#mesh.self.name, now)
  }

  /** Time from suspicion to death with this number of confirming observers (Lifeguard, section IV-B). */
  #suspicionTimeoutMs(observers: number): number {
    const { suspicionMinMs, suspicionMaxMs } = this.#config
    const wanted = Math.min(confirmationsWanted, Math.max(0, this.#mesh.liveCount - 2))
    if (wanted === 0) return suspicionMinMs
    const shrink = Math.log(observers) / Math.log(wanted + 1)
    return Math.max(suspicionMinMs, suspicionMaxMs - (suspicionMaxMs - suspicionMinMs) * shrink)
  }

  #suspect(member: Member, beat: number, by: string, now: number): void {
    const contact = member.editContact()
    if (contact.suspicion === undefined) {
      contact.suspicion = { since: now, beat, latestBeat: beat, observers: new Set() }
      member.state = 'suspect'
      this.#suspects.add(member)
      if (member.introduced) this.#effects.notify({ kind: 'suspected', peer: member.name, by })
      this.#nextCheck = Math.min(this.#nextCheck, now + lateCheckMs)
    }
    const { suspicion } = contact
    if (this.#alternates && beat > suspicion.latestBeat && beat <= suspicion.beat + othersBeats) {
      // This observer had the later turn. The silence began only after its heartbeat, so the timeout begins again.
      suspicion.latestBeat = beat
      suspicion.since = Math.max(suspicion.since, now - this.#patienceMs)
    }
    if (suspicion.observers.size < observersMax) suspicion.observers.add(by)
    if (now >= this.#nextSurvey && this.#looksPartitioned()) this.#survey(now)
  }

  /**
   * A suspicion by one other observer does not count. A large cluster with losses always has some of these, and each
   * survey would cause more.
   */
  #looksPartitioned(): boolean {
    let count = 0
    for (const {
      contact: { suspicion },
    } of this.#suspects) {
      const counts = suspicion && (suspicion.observers.size > 1 || suspicion.observers.has(this.#mesh.self.name))
      if (counts === true && ++count === suspectsInPartition) return true
    }
    return false
  }

  /** Watches some random peers. In a partition, all observers of a peer can be on its own side. */
  #survey(now: number): void {
    this.#nextSurvey = now + partitionMs
    const others = shuffle(
      this.#random,
      this.#mesh.members().filter((member) => member.contact.detector === undefined),
    )
    for (const member of others.slice(0, watchedInPartition)) this.watchForNow(member, now)
  }

  /** Declares a member dead. `isOwn`: also announces it to all other peers. */
  #declareDead(member: Member, isOwn: boolean, now: number): void {
    if (isOwn) {
      member.beat = Math.max(this.#latestBeat(member), member.contact.suspicion?.beat ?? 0)
      this.#announce(Kind.dead, this.#encodeSubject(member), membershipEntryMs, now)
    }
    this.#stop(member, 'dead', now)
    this.#suspects.delete(member)
    this.#effects.drop(member.name)
  }

  #stop(member: Member, how: 'dead' | 'left', now: number): void {
    if (!member.isLive) return
    this.#mesh.stop(member, how, now)
    this.#neighbours.stopped(member, now)
    this.#stopped?.(member)
  }

  /**
   * The latest heartbeat that any peer can have received from a silent member. A suspicion of an earlier one would be
   * ignored there.
   */
  #latestBeat(member: Member): number {
    if (!this.#alternates) return member.beat
    return member.beat + (member.contact.watchedForNow ? partnersBeats : othersBeats)
  }

  #encodeSubject(member: Member, beat = member.beat): Uint8Array {
    const writer = new Writer(64)
    writer.text(member.name)
    writer.varint(member.identity.incarnation)
    writer.varint(beat)
    return writer.take()
  }

  // ---- messages

  /** Handles the heartbeat in a message that the member sent itself. */
  heardFrom(member: Member, beat: number, now: number): void {
    const wasDead = member.state === 'dead'
    this.learnHeartbeat(member, beat, now)
    const { suspicion } = member.contact
    if (suspicion !== undefined) suspicion.unansweredSince = undefined
    if (!wasDead || !member.isLive) return
    this.#revived(member, now)
    // A partition may have healed. Then other dead members are back too.
    if (this.#deadToProbe.length > 0) return
    this.#deadToProbe = shuffle(
      this.#random,
      [...this.#mesh.stopped].filter((other) => other.state === 'dead'),
    )
    this.#nextCheck = Math.min(this.#nextCheck, now + lateCheckMs)
  }

  /** Learns a heartbeat of the member from any peer. */
  learnHeartbeat(member: Member, beat: number, now: number): void {
    if (beat <= member.beat) return
    const beats = this.#alternates ? Math.min(4, beat - member.beat) : 1
    member.beat = beat
    const { detector, watchedForNow, suspicion, deadBeat, wasRefused } = member.contact
    detector?.heartbeat(now, beats, this.#alternates ? 2 : 1)
    if (watchedForNow) this.#unwatch(member)
    if (suspicion !== undefined && beat > suspicion.beat) this.#clearSuspicion(member)
    if (member.state !== 'dead' || beat <= deadBeat) return
    // The member is alive although its connection was refused. Ignore refusals from now on.
    if (wasRefused) member.editContact().ignoresRefusals = true
    this.#mesh.revive(member, now)
  }

  /** Answers a heartbeat that asks for an echo, over the same route. Returns what the sender says about its logs. */
  onHeartbeat(reader: Reader, header: Header, member: Member, via: Send['via']): HeartbeatSummary {
    const wantsEcho = (reader.u8() & 1) !== 0
    const knowledge = { summary: reader.u48(), recent: readEntries(reader) }
    if (wantsEcho) {
      const message = this.#outbox.begin(Message.echo)
      message.varint(header.beat)
      if (via === 'datagram') this.#outbox.datagram('liveness', member.name, [message.take()])
      else this.#outbox.stream('liveness', member.name, [message.take()])
    }
    return knowledge
  }

  onEcho(reader: Reader, member: Member, via: Send['via'], now: number): void {
    reader.varint()
    if (via === 'datagram') this.#outbox.answered(member, now)
    else this.#unansweredSince.delete(member.name)
    for (const other of this.#standIn.answered(this.#watched, this.#overdueMs, now)) this.watchForNow(other, now)
  }

  /** Bytes sent over a connection have been unanswered for `ms`. Asks for an answer over the same connection. */
  streamUnanswered(peer: string, ms: number, now: number): void {
    if (ms >= unansweredMsMin && !this.#unansweredSince.has(peer)) this.#unansweredSince.set(peer, now - ms)
    this.#outbox.stream('liveness', peer, [this.#writeHeartbeat(true, now)])
  }

  /** The connection to a peer was replaced or closed. */
  streamReplaced(peer: string): void {
    this.#unansweredSince.delete(peer)
    this.#parting.delete(peer)
  }

  /**
   * How long the connection to a peer has left bytes unanswered; 0: it answers. Without `peer`: the longest time of
   * all.
   */
  unansweredMs(now: number, peer?: string): number {
    const times = this.#unansweredSince
    const since = peer === undefined ? Math.min(...times.values()) : (times.get(peer) ?? Infinity)
    return Math.max(0, now - since)
  }

  /** Watches a member that left an exchange unanswered, until its next heartbeat. */
  watchForNow(member: Member, now: number): void {
    if (!member.isLive || member.contact.detector !== undefined || member === this.#mesh.self) return
    // Other observers get every second heartbeat, but this member has been silent for a while already.
    this.#watch(member, this.#alternates ? now - this.#config.heartbeatIntervalMs : now)
    member.editContact().watchedForNow = true
    this.#watchedForNow.add(member)
    this.#nextCheck = Math.min(this.#nextCheck, now + lateCheckMs)
  }

  /** Another peer disagrees on whether a member is alive. Checks it directly. */
  verify(member: Member, now: number): void {
    if (member.isLive) this.watchForNow(member, now)
    else if (member.state === 'dead' && now - member.contact.probedAt >= this.#config.heartbeatIntervalMs) {
      this.#ping(member, now)
    }
  }

  /** Another peer claims a heartbeat without a proof. Checks the member if the claim means that it is alive. */
  learnUnprovenHeartbeat(member: Member, beat: number, now: number): void {
    if (member.state === 'dead' && beat > member.contact.deadBeat) this.verify(member, now)
  }

  #unwatch(member: Member): void {
    const contact = member.editContact()
    contact.watchedForNow = false
    this.#watchedForNow.delete(member)
    if (!this.#watched.includes(member)) contact.detector = undefined
  }

  #clearSuspicion(member: Member): void {
    member.editContact().suspicion = undefined
    this.#suspects.delete(member)
    if (member.state !== 'suspect') return
    member.state = 'alive'
    if (member.introduced) this.#effects.notify({ kind: 'trusted', peer: member.name })
  }

  /** The port of a member refuses connections: its process has ended. */
  connectionRefused(member: Member, now: number): void {
    if (!member.isLive || member.contact.ignoresRefusals) return
    member.editContact().wasRefused = true
    this.#declareDead(member, true, now)
    // A firewall may have refused it. A live member finds what it lacks, and refutes its death.
    if (this.#config.udp) this.#outbox.datagram('liveness', member.name, [this.#writeHeartbeat(false, now)])
  }

  /** Handles a membership message in another peer's log. */
  onMembershipEntry(sender: Member, entry: Entry, now: number): void {
    if (entry.kind === Kind.leave) {
      this.#stop(sender, 'left', now)
      this.#parting.set(sender.name, now)
      return
    }
    const about = readSubject(entry)
    if (about === undefined) return
    const { beat } = about
    const subject = this.#mesh.named(about.name)
    if (subject === undefined || subject.identity.incarnation !== about.incarnation) return
    if (entry.kind === Kind.alive) {
      if (subject === sender) this.#onRefutation(subject, beat, now)
      return
    }
    if (beat > claimedBeatMax) return
    if (subject === this.#mesh.self) return this.#refute(beat, now)
    if (!subject.isLive) return
    if (beat < subject.beat) {
      // Only observers know the latest heartbeat. So a lower one does not show that a new message is outdated.
      const ageMs = now - (entry.deadline - membershipEntryMs)
      if (ageMs >= this.#config.heartbeatIntervalMs || beat < subject.contact.refutedBeat) return
      if (this.#hearsRegularly(subject, now)) return entry.kind === Kind.dead ? this.#probe(subject, now) : undefined
    }
    if (entry.kind === Kind.suspect) return this.#suspect(subject, beat, sender.name, now)
    subject.beat = Math.max(beat, subject.beat)
    this.#declareDead(subject, false, now)
  }

  #onRefutation(member: Member, beat: number, now: number): void {
    member.editContact().refutedBeat = beat
    this.learnHeartbeat(member, beat, now)
    // Its heartbeat can be known already, from a message that overtook both the suspicion and the refutation.
    const { suspicion } = member.contact
    if (suspicion !== undefined && beat > suspicion.beat) this.#clearSuspicion(member)
    if (member.state === 'dead') this.verify(member, now)
  }

  /** Whether this peer observes a member whose heartbeat is not overdue. */
  #hearsRegularly(member: Member, now: number): boolean {
    const heardAt = member.contact.detector?.lastHeartbeat ?? -Infinity
    return this.#watched.includes(member) && now < heardAt + this.#overdueMs
  }

  /** Refutes a suspicion with a heartbeat above the suspected one. */
  #refute(beat: number, now: number): void {
    const { self } = this.#mesh
    if (this.#refutedAt > beat) return
    self.beat = Math.max(self.beat, beat) + 1
    this.#refutedAt = self.beat
    this.#announce(Kind.alive, this.#encodeSubject(self), membershipEntryMs, now)
  }
}

/** Decodes which peer a membership message is about; undefined if malformed. */
export function readSubject(entry: Entry): { name: string; incarnation: number; beat: number } | undefined {
  try {
    const reader = new Reader(valueOf(entry))
    return { name: readName(reader), incarnation: reader.counter(), beat: reader.counter() }
  } catch {
    return undefined
  }
}
