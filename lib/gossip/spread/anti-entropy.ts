import type { Reader, Writer } from '../wire/bytes.js'
import { dropOldest } from '../../common/pure/bounded.js'
import type { GossipConfig } from '../config.js'
import { entryBytesMax, readEntries, writeEntries, writeEntry, writeUnknown } from '../wire/digest.js'
import type { DigestEntry } from '../wire/digest.js'
import type { Send } from '../effects.js'
import type { FlowControl } from './flow.js'
import { identify } from '../identity.js'
import type { Joining } from '../joining/joining.js'
import { canAdvance, needsResync } from '../state/keyspace.js'
import type { ListedSeeds } from '../joining/listed-seeds.js'
import type { HeartbeatSummary, Liveness } from '../membership/liveness.js'
import { readLogList, writeLogList } from '../joining/log-list.js'
import type { Member } from '../membership/member.js'
import type { Mesh } from '../membership/mesh.js'
import { Message } from '../wire/message.js'
import type { Header } from '../wire/message.js'
import type { Outbox } from './outbox.js'
import { happens, pick } from '../../common/pure/random.js'
import type { Random } from '../../common/pure/random.js'
import type { SectionOutcome, Sections } from '../wire/sections.js'
import type { Seeds } from '../joining/seeds.js'
import type { Replication } from '../tables/replication.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import type { Need, Transfers } from './transfers.js'

/**
 * How long a difference may last before it counts as a loss: the missing entries may be on their way. The grace doubles
 * when a bulk transfer repeats entries that arrived in the meantime, and halves every `graceHalvesMs`.
 */
const graceMsMin = 15
const graceMsMax = 1_000
const graceHalvesMs = 2_000
/** Links with a longer grace count as slow. */
const slowGraceMs = 100
/** Least pause between two repairs. It doubles while repairs bring nothing new. */
const repairPauseMsMin = 100
/** An unanswered request for certain logs is repeated after this time, up to `attemptsMax` times. */
const retryMs = 100
const attemptsMax = 3
/** First pause between regular exchanges. It doubles up to `gossipIntervalMs`, because newcomers have most to learn. */
const pauseMsFirst = 50
/** Until the pause has reached `gossipIntervalMs`, it stays below this while further peers become known. */
const pauseMsGrowing = 200
/**
 * In a quiet cluster regular exchanges are this many times rarer, unless heartbeats are rarer than exchanges: otherwise
 * these compare the summaries as well.
 */
const quietFactor = 5
/** An exchange without an answer for this long has failed. Its partner is then watched. */
const answerMs = 1_000
/** Exchanges that found a difference but did not repair it, before everything is compared. */
const failedRepairsMax = 3
/** After each batch of a bulk transfer, more of the same log is expected for this long. */
const incomingMs = 1_000
/** After a broadcast over a connection, more of the same log is expected for this long. */
const moreExpectedMs = 100

/**
 * `joins`: the answer shall list all logs, so that a new peer knows when it has them. `receipt`: it shall say how much
 * the partner holds of the sender's log. `tables`: the newcomer fetches shared tables itself.
 */
const digestFlags = { answer: 1, range: 2, joins: 4, receipt: 8, tables: 16 } as const

interface PendingExchange {
  readonly partner: string
  /** Tests whether datagrams get through to a peer that no connection reaches. */
  readonly isProbe: boolean
  /** Begun because of a difference, not at the regular interval. */
  readonly isRepair: boolean
  /** Asks for a list of all logs. */
  readonly joins: boolean
  readonly at: number
}

/** A reason to begin an exchange. It is checked again at `due`, when the missing entries may have arrived. */
interface Difference {
  readonly due: number
  /** A summary of the partner that this peer never had. */
  readonly summary?: number
  /** Logs of which the partner has more. */
  readonly recent?: readonly DigestEntry[]
  /** How often these logs were requested without an answer. */
  readonly attempts?: number
}

/**
 * Repairs losses by comparing logs with one partner at a time (scuttlebutt reconciliation, van Renesse et al., LADIS
 * 2008).
 *
 *     A                        B
 *       digest  ─────────────▶    which logs A knows, and how far
 *              ◀─────────────  delta   what A lacks, and which logs B requests
 *       delta   ─────────────▶    what B lacks
 *
 * A digest begins with a summary: one number for everything its sender knows. If the summaries are equal, the exchange
 * ends. A digest also lists the logs that changed lately.
 *
 * If that list does not explain a difference, the answer is another digest. It adds as many other logs as fit a
 * datagram, and the next digest continues after them on the ring. Up to about a hundred peers that is all of them. When
 * a difference persists, and when a peer joins, all logs are compared over a connection.
 *
 * Exchanges begin at regular intervals with a random partner. They begin at once when a heartbeat has an unknown
 * summary, or when entries before a broadcast are missing.
 */
export class AntiEntropy {
  readonly #config: GossipConfig
  readonly #mesh: Mesh
  readonly #outbox: Outbox
  readonly #sections: Sections
  readonly #transfers: Transfers
  readonly #liveness: Liveness
  readonly #flow: FlowControl
  readonly #random: Random
  readonly #seeds: Seeds
  readonly #listedSeeds: ListedSeeds
  readonly #joining: Joining
  readonly #tables: Replication
  readonly #introduced: (member: Member, now: number) => void
  readonly #blocked: (address: string) => void
  readonly #answeredBy: (member: Member, askedAt: number, now: number) => void
  /** Seeds that answered a probe since their last connection. A seed that is just starting may answer one probe. */
  readonly #probed = new Set<string>()
  readonly #pending = new Map<number, PendingExchange>()
  readonly #differences = new Map<string, Difference>()
  /** Regular exchanges, repairs, and exchanges of both kinds without an answer. */
  readonly counts = { regular: 0, pulled: 0, unanswered: 0 }
  /** Names of unknown peers that contacted this one, which must announce them. At most `exchangesMax`. */
  readonly #strangers = new Set<string>()
  #strangersMet = 0
  #nextToken = 1
  #nextExchange = 0
  #pauseMs = pauseMsFirst
  /** Number of known peers at the latest regular exchange. */
  #sizeBefore = 0
  /** Whether the next exchange is late because the cluster was quiet. It then shares a wake-up with a heartbeat. */
  #isQuiet = false
  #nextRepair = 0
  #repairPauseMs = repairPauseMsMin
  #failedRepairs = 0
  #measuredGraceMs = graceMsMin
  #measuredAt = 0
  #nextPlace: number

  constructor(parts: {
    config: GossipConfig
    mesh: Mesh
    outbox: Outbox
    sections: Sections
    transfers: Transfers
    liveness: Liveness
    flow: FlowControl
    random: Random
    seeds: Seeds
    listedSeeds: ListedSeeds
    joining: Joining
    tables: Replication
    /** Called when a peer that contacted this one first has sent its metadata. */
    introduced: (member: Member, now: number) => void
    /** Called with the address of a seed that answers datagrams, although no connection to it succeeds. */
    blocked: (address: string) => void
    /** Called when a member has answered a request. */
    answered: (member: Member, askedAt: number, now: number) => void
  }) {
    this.#config = parts.config
    this.#mesh = parts.mesh
    this.#outbox = parts.outbox
    this.#sections = parts.sections
    this.#transfers = parts.transfers
    this.#liveness = parts.liveness
    this.#flow = parts.flow
    this.#random = parts.random
    this.#seeds = parts.seeds
    this.#listedSeeds = parts.listedSeeds
    this.#joining = parts.joining
    this.#tables = parts.tables
    this.#introduced = parts.introduced
    this.#blocked = parts.blocked
    this.#answeredBy = parts.answered
    this.#nextPlace = parts.random.below(2 ** 32)
  }

  start(now: number): void {
    this.#pauseMs = pauseMsFirst
    this.#nextExchange = now + pauseMsFirst * (1 + this.#random.unit())
  }

  get nextWake(): number {
    let wake = Math.min(this.#isQuiet ? Infinity : this.#nextExchange, this.#seeds.nextWake, this.#listedSeeds.nextWake)
    if (this.#differences.size === 0) return wake
    for (const { due } of this.#differences.values()) wake = Math.min(wake, Math.max(due, this.#nextRepair))
    return wake
  }

  /** Number of suspected losses that are being looked into. */
  get differences(): number {
    return this.#differences.size
  }

  /** Whether a peer has made contact whose log has not arrived yet. It may count itself as joined already. */
  get awaitsStrangers(): boolean {
    return [...this.#strangers].some((name) => this.#mesh.named(name)?.isLive !== true)
  }

  // ---- starting exchanges

  tick(now: number): void {
    for (const [token, { partner, at }] of this.#pending) {
      if (at > now - answerMs) break
      this.#pending.delete(token)
      this.counts.unanswered++
      const member = this.#mesh.named(partner)
      if (member !== undefined) this.#liveness.watchForNow(member, now)
    }
    for (const seed of this.#seeds.due(now)) this.#sendFullDigest(seed, 'stream', now)
    const isReceiving = !this.#joining.hasJoined && this.#mesh.liveCount > 0
    for (const address of this.#listedSeeds.due(now, isReceiving)) this.#sendFullDigest(address, 'stream', now)
    for (const [name, difference] of this.#differences) {
      if (now < difference.due || now < this.#nextRepair) continue
      this.#differences.delete(name)
      const { summary, recent } = difference
      if (summary !== undefined && this.#mesh.summary.passed(summary)) continue
      const wants = recent?.filter((entry) => this.#isMissingHere(entry, now)).map((entry) => entry.id)
      if (wants?.length === 0) continue
      this.#nextRepair = now + Math.max(this.#repairPauseMs, this.#graceMs(now))
      const member = this.#mesh.named(name)
      if (member === undefined) this.#sendFullDigest(name, 'datagram', now)
      else if (!member.isLive) continue
      else if (wants === undefined) this.#sendDigest(member, true, now)
      else {
        this.#requestLogs(member, wants, now)
        // Request and answer are datagrams, and either can be lost.
        const attempts = (difference.attempts ?? 0) + 1
        if (attempts < attemptsMax) this.#schedule(name, { due: now + retryMs, recent: recent ?? [], attempts })
      }
    }
    if (this.#isQuiet && !this.#mesh.isQuiet(now)) {
      this.#isQuiet = false
      this.#nextExchange = Math.min(this.#nextExchange, now + this.#pauseMs * this.#random.unit())
    }
    if (now >= this.#nextExchange) this.exchange(now)
  }

  /** Begins an exchange with a random live peer, and occasionally with a dead one: that detects a healed partition. */
  exchange(now: number): void {
    const { gossipIntervalMs, heartbeatIntervalMs } = this.#config
    const isGrowing = this.#mesh.size > this.#sizeBefore && this.#pauseMs < gossipIntervalMs
    this.#pauseMs = Math.min(gossipIntervalMs, this.#pauseMs * 2, isGrowing ? pauseMsGrowing : Infinity)
    this.#sizeBefore = this.#mesh.size
    const canBeRare = this.#pauseMs === gossipIntervalMs && heartbeatIntervalMs <= gossipIntervalMs
    this.#isQuiet = canBeRare && this.#mesh.isQuiet(now)
    const pauseMs = this.#isQuiet ? this.#pauseMs * quietFactor : this.#pauseMs
    this.#nextExchange = now + pauseMs * (0.9 + 0.2 * this.#random.unit())
    this.#strangersMet = 0
    // Another peer has introduced these.
    for (const name of this.#strangers) if (this.#mesh.named(name)?.isLive === true) this.#strangers.delete(name)
    const ring = this.#mesh.rings[0]
    if (ring.size > 1) {
      let partner = ring.at(this.#random.below(ring.size))
      while (partner === this.#mesh.self) partner = ring.at(this.#random.below(ring.size))
      if (partner !== undefined) this.#sendDigest(partner, false, now)
    }
    const { stopped } = this.#mesh
    if (stopped.size > 0 && happens(this.#random, stopped.size / ring.size)) {
      const dead = pick(
        this.#random,
        [...stopped].filter((member) => member.state === 'dead'),
      )
      if (dead !== undefined) this.#sendDigest(dead, false, now)
    }
  }

  /**
   * Compares the summary in a partner's heartbeat with the own one, and schedules a repair if this peer lacks
   * something.
   *
   * @returns false if both know the same and nothing has changed lately
   */
  compareSummary(partner: Member, { summary, recent }: HeartbeatSummary, now: number): boolean {
    const { name } = partner
    const isEqual = summary === this.#mesh.summaryValue(now)
    if (isEqual) partner.editContact().heldVersion = this.#mesh.self.maxVersion
    if (isEqual && recent.length === 0 && this.#flow.isIdle(now)) return false
    if (isEqual) this.#flow.reported(name, this.#mesh.self.maxVersion, now)
    for (const entry of recent) this.#reportLag(partner, entry, now)
    if (isEqual || this.#mesh.summary.passed(summary)) return true
    const due = now + this.#graceMs(now)
    for (const entry of recent) this.#compareLiveness(entry, now)
    if (recent.some((entry) => this.#isMissingHere(entry, now))) this.#schedule(name, { due, recent })
    else this.#schedule(name, { due, summary })
    return true
  }

  #graceMs(now: number): number {
    return Math.max(graceMsMin, this.#measuredGraceMs * 2 ** ((this.#measuredAt - now) / graceHalvesMs))
  }

  /** Schedules a repair with a partner that has more than this peer. */
  missingFrom(name: string, now: number): void {
    this.#schedule(name, { due: now + this.#graceMs(now) })
  }

  /** Schedules a repair for the gap that a section left, with its sender or with the owner of the log. */
  sectionIncomplete({ member, onlyOwner, latest }: SectionOutcome, sender: string, now: number): void {
    if (onlyOwner === undefined || member === undefined) return this.missingFrom(sender, now)
    const recent = [{ id: member.identity.id, max: latest, gc: 0, alive: member.isLive, incoming: false }]
    this.#schedule(member.name, { due: now + this.#graceMs(now), recent })
  }

  #schedule(name: string, difference: Difference): void {
    const before = this.#differences.get(name)
    if (before === undefined) {
      if (this.#differences.size >= thresholds.exchangesMax) return void crossings.exchangesMax++
      const isStranger = this.#mesh.named(name) === undefined
      if (isStranger && ++this.#strangersMet > thresholds.strangersMax) return void crossings.strangersMax++
    }
    // Keep the earlier time: repeated reasons must not postpone the repair.
    const due = Math.min(before?.due ?? Infinity, difference.due)
    this.#differences.set(name, { ...difference, due })
  }

  /**
   * Reports to flow control how far a partner knows the own log. A partner that has none of it yet says nothing about
   * the rate.
   */
  #reportLag(partner: Member, entry: DigestEntry, now: number): void {
    if (entry.id !== this.#mesh.self.identity.id || entry.max === 0) return
    partner.editContact().heldVersion = Math.max(partner.contact.heldVersion, entry.max)
    this.#flow.reported(partner.name, entry.max, now)
  }

  /** Checks a member that the partner holds for alive and this peer for dead, or the reverse. */
  #compareLiveness(entry: DigestEntry, now: number): void {
    const member = this.#mesh.withId(entry.id)
    if (member === undefined || !member.introduced || member === this.#mesh.self) return
    if (entry.alive !== member.isLive) this.#liveness.verify(member, now)
  }

  /** Whether a partner has more of a log than this peer, and no transfer of it is in progress. */
  #isMissingHere(entry: DigestEntry, now: number): boolean {
    const member = this.#mesh.withId(entry.id)
    if (member === undefined) return !this.#mesh.isPast(entry.id)
    return entry.max > member.maxVersion && member.contact.incomingUntil <= now && member !== this.#mesh.self
  }

  #requestLogs(partner: Member, wants: readonly number[], now: number): void {
    const header = { name: partner.name, incarnation: partner.identity.incarnation, beat: 0, kind: Message.delta }
    const token = this.#register(partner.name, now, { isRepair: true })
    this.#respond({ token, asks: true }, header, partner, [], wants, 'datagram', now)
  }

  #sendDigest(partner: Member, pulls: boolean, now: number): void {
    const everything = this.#failedRepairs >= failedRepairsMax
    if (everything) this.#failedRepairs = 0
    const writer = this.#writeDigest(this.#register(partner.name, now, { isRepair: pulls }), 0, everything, now)
    const bytes = writer.take()
    if (bytes.length <= this.#outbox.datagramBytesMax && this.#outbox.datagramsReach(partner))
      this.#outbox.asked(partner)
    this.#outbox.send('repair', partner, [bytes])
  }

  /** Begins an exchange with this partner. */
  exchangeWith(partner: Member, now: number): void {
    this.#sendDigest(partner, false, now)
  }

  /** Requests a list of all logs. Without `withLogs`, a partner that can do so sends nothing else. */
  askForList(address: string, withLogs: boolean, now: number): void {
    if (withLogs || this.#mesh.named(address)?.capabilities?.additions.has('receipts') !== true) {
      return this.#sendFullDigest(address, 'stream', now)
    }
    const token = this.#register(address, now, { joins: true })
    this.#outbox.stream('repair', address, [this.#writeQuestion(token, digestFlags.joins | digestFlags.tables, now)])
  }

  /** Asks a partner how much it holds of the own log. */
  askForReceipt(partner: Member, overConnection: boolean, now: number): void {
    const parts = [this.#writeQuestion(this.#register(partner.name, now), 0, now)]
    if (overConnection) this.#outbox.stream('repair', partner.name, parts)
    else this.#outbox.send('repair', partner, parts)
  }

  /**
   * A digest with the own log alone, which asks for a receipt. Its summary matches none. So an earlier release, which
   * ignores the flag, either requests that log or lists what it holds.
   */
  #writeQuestion(token: number, flags: number, now: number): Uint8Array {
    const writer = this.#outbox.begin(Message.digest)
    writer.varint(token)
    writer.u8(flags | digestFlags.receipt)
    writer.u48(0)
    this.#writeRates(writer, now)
    writeEntries(writer, [this.#mesh.self], now)
    return writer.take()
  }

  /** A connection to a peer is open. */
  connected(peer: string): void {
    this.#probed.delete(peer)
  }

  /** The connection to a peer has ended. */
  disconnected(peer: string): void {
    this.#strangers.delete(peer)
  }

  /** Connections to a seed fail. Tests whether it answers datagrams. */
  probe(seed: string, now: number): void {
    if (this.#config.udp) this.#sendFullDigest(seed, 'datagram', now, true)
  }

  /**
   * Whether this answers a probe: the peer runs, but no connection reaches it. It cannot be joined, because large
   * messages would never arrive. The second answer reports it as blocked.
   */
  #isProbeAnswer(token: number, sender: Member | undefined, via: Send['via']): boolean {
    const requested = this.#pending.get(token)
    if (requested?.isProbe !== true || via === 'stream' || sender !== undefined) return false
    this.#pending.delete(token)
    if (this.#probed.has(requested.partner)) this.#blocked(requested.partner)
    this.#probed.add(requested.partner)
    if (dropOldest(this.#probed, thresholds.exchangesMax)) crossings.exchangesMax++
    return true
  }

  /** Compares all logs with a seed, or with a peer that is not known yet. */
  #sendFullDigest(address: string, via: Send['via'], now: number, probes = false): void {
    const joins = via === 'stream' && this.#mesh.isJoining
    const token = this.#register(address, now, { isProbe: probes, joins })
    const bytes = this.#writeDigest(token, joins ? digestFlags.joins | digestFlags.tables : 0, true, now).take()
    const fits = bytes.length <= this.#outbox.datagramBytesMax && this.#config.udp
    if (via === 'datagram' && fits) this.#outbox.datagram('repair', address, [bytes])
    else this.#outbox.stream('repair', address, [bytes])
  }

  #register(partner: string, now: number, { isRepair = false, isProbe = false, joins = false } = {}): number {
    const token = this.#nextToken++
    this.#pending.set(token, { partner, isRepair, isProbe, joins, at: now })
    if (isRepair) this.counts.pulled++
    else this.counts.regular++
    if (dropOldest(this.#pending, thresholds.exchangesMax)) crossings.exchangesMax++
    return token
  }

  // ---- digests

  #writeDigest(token: number, flags: number, everything: boolean, now: number): Writer {
    const { self } = this.#mesh
    const writer = this.#outbox.begin(Message.digest)
    const summary = this.#mesh.summaryValue(now)
    const room = Math.floor((this.#outbox.datagramBytesMax - writer.length - 60) / entryBytesMax)
    const changed = this.#mesh.recentlyChanged(now)
    const recent = changed.filter((member) => member !== self && this.#mesh.isShared(member, now))
    const listed = everything ? [] : recent.reverse().slice(0, room - 1)
    // The first digest lists recent changes only. If they did not explain the difference, the answer lists more logs.
    const isAnswer = (flags & digestFlags.answer) !== 0
    const rest = everything ? Infinity : isAnswer ? room - 1 - listed.length : 0
    writer.varint(token)
    writer.u8(flags | (rest > 0 ? digestFlags.range : 0))
    writer.u48(summary)
    this.#writeRates(writer, now)
    writeEntries(writer, [self, ...listed], now)
    if (rest > 0) this.#writeRange(writer, rest, now)
    const { sum } = this.#tables
    if (sum !== undefined) writer.u32(sum)
    return writer
  }

  /** Lists up to `rest` logs, from where the last digest ended. */
  #writeRange(writer: Writer, rest: number, now: number): void {
    const shared = this.#sharedMembers(now)
    const whole = shared.length <= rest
    const place = whole ? shared : this.#inRingOrder(shared)
    const covered = place.slice(0, rest)
    const from = whole ? 0 : this.#nextPlace
    const until = whole ? 0 : (place[rest] as Member).identity.places[0]
    if (!whole) this.#nextPlace = until
    writer.u32(from)
    writer.u32(until)
    writeEntries(writer, covered, now)
  }

  #sharedMembers(now: number): Member[] {
    return this.#mesh.members().filter((member) => this.#mesh.isShared(member, now))
  }

  /** Members in ring order, beginning where the last digest ended. */
  #inRingOrder(members: Member[]): Member[] {
    const start = this.#nextPlace
    const distance = (member: Member): number => (member.identity.places[0] - start) >>> 0
    return members.sort((a, b) => distance(a) - distance(b))
  }

  #writeRates(writer: Writer, now: number): void {
    writer.varint(Math.round(this.#flow.demand(now)))
    writer.varint(Math.round(this.#flow.rate))
  }

  #readRates(reader: Reader, now: number): void {
    const demand = reader.varint()
    const rate = reader.varint()
    if (rate > 0) this.#flow.share(demand, rate, now)
  }

  onDigest(reader: Reader, header: Header, sender: Member | undefined, via: Send['via'], now: number): void {
    const token = reader.varint()
    const flags = reader.u8()
    const summary = reader.u48()
    if ((flags & digestFlags.answer) !== 0 && this.#isProbeAnswer(token, sender, via)) return
    this.#readRates(reader, now)
    const entries = readEntries(reader)
    let range: { from: number; until: number } | undefined
    if ((flags & digestFlags.range) !== 0) {
      range = { from: reader.u32(), until: reader.u32() }
      for (const entry of readEntries(reader)) entries.push(entry)
    }
    const isAnswer = (flags & digestFlags.answer) !== 0
    if (isAnswer && sender !== undefined) this.#answered(token, sender, via, now)
    if ((flags & (digestFlags.joins | digestFlags.tables)) === digestFlags.joins) this.#tables.copyToLog(now)
    const { needs, wants } = this.#compare(entries, range, header, sender, now)
    const differs = summary !== this.#mesh.summaryValue(now)
    if (reader.left >= 4 && sender !== undefined) this.#tables.compare(sender, reader.u32(), !differs, now)
    const isWhole = range !== undefined && range.from === range.until
    if (isWhole && sender === undefined && via === 'stream') this.#joining.met(header.name, now)
    if (!differs && sender !== undefined) sender.editContact().heldVersion = this.#mesh.self.maxVersion
    const asksReceipt = (flags & digestFlags.receipt) !== 0
    if (asksReceipt && wants.length === 0) wants.push(identify(header.name, header.incarnation).id)
    if (differs && needs.length === 0 && wants.length === 0 && !isAnswer && !isWhole) {
      // The partner's list did not explain the difference. The own list may.
      this.#failedRepairs++
      const everything = this.#failedRepairs >= failedRepairsMax
      if (everything) this.#failedRepairs = 0
      this.#reply(header, sender, this.#writeDigest(token, digestFlags.answer, everything, now).take(), via)
      return
    }
    if (isAnswer && needs.length === 0 && wants.length === 0) return
    const lists = (flags & digestFlags.joins) !== 0 && via === 'stream'
    // A receipt must not overtake the report that entries were left out.
    const route = asksReceipt && sender?.contact.omittedAt !== undefined ? 'stream' : via
    this.#respond({ token: isAnswer ? 0 : token, asks: false, lists }, header, sender, needs, wants, route, now)
  }

  /** Finds the logs that the partner lacks, unknown and longest ones first, and those that this peer lacks. */
  #compare(
    entries: readonly DigestEntry[],
    range: { from: number; until: number } | undefined,
    header: Header,
    sender: Member | undefined,
    now: number,
  ): { needs: Need[]; wants: number[] } {
    const needs: Need[] = []
    const wants = new Set<number>()
    const listed = new Set<Member>()
    if (sender === undefined) {
      const { id } = identify(header.name, header.incarnation)
      const known = this.#mesh.named(header.name)
      const isOlder = known !== undefined && known.identity.incarnation > header.incarnation
      if (!isOlder && !this.#mesh.isForgotten(header.name, header.incarnation, header.beat)) {
        wants.add(id)
        this.#strangers.add(header.name)
        if (dropOldest(this.#strangers, thresholds.exchangesMax)) crossings.exchangesMax++
      }
      // The sender does not know that it had a later incarnation, because its clock went back. Its own old log shows
      // that.
      if (isOlder) needs.push({ member: known, from: 0 })
    }
    for (const entry of entries) {
      if (this.#isMissingHere(entry, now)) wants.add(entry.id)
      const member = this.#mesh.withId(entry.id)
      if (member === undefined || listed.has(member)) continue
      listed.add(member)
      this.#compareLiveness(entry, now)
      if (sender !== undefined) this.#reportLag(sender, entry, now)
      // The sender owns this log, or another peer is already sending it.
      const isUseful = member !== sender && !entry.incoming && this.#mesh.isShared(member, now)
      if (isUseful && canAdvance(member, entry)) {
        needs.push({ member, from: needsResync(member, entry.max, entry.gc) ? 0 : entry.max })
      }
    }
    if (range !== undefined) {
      const span = range.from === range.until ? Infinity : (range.until - range.from) >>> 0
      for (const member of this.#mesh.members()) {
        if (listed.has(member) || member.name === header.name || !this.#mesh.isShared(member, now)) continue
        if ((member.identity.places[0] - range.from) >>> 0 < span) needs.push({ member, from: 0 })
      }
    }
    needs.sort((a, b) => Number(b.from === 0) - Number(a.from === 0) || lag(b) - lag(a))
    return { needs, wants: [...wants] }
  }

  // ---- deltas

  /**
   * Sends the missing logs and requests others. What does not fit a datagram follows as a bulk transfer. With `lists`
   * it adds the versions of all logs.
   */
  #respond(
    { token, asks, lists }: { readonly token: number; readonly asks: boolean; readonly lists?: boolean },
    header: Header,
    sender: Member | undefined,
    allNeeds: readonly Need[],
    wants: readonly number[],
    via: Send['via'],
    now: number,
  ): void {
    const needs = allNeeds.filter(({ member }) => !this.#mesh.isWithheld(member, now))
    const writer = this.#outbox.begin(Message.delta)
    writer.varint(token)
    writer.u8(asks ? 1 : 0)
    this.#writeRates(writer, now)
    const requested = wants.slice(0, Math.floor((this.#config.maxFrameBytes - 1_000) / entryBytesMax))
    const listBytes = requested.length * entryBytesMax + 10
    const head = writer.length
    let fits = listBytes < this.#outbox.datagramBytesMax / 2
    if (fits) {
      for (const { member, from } of needs) {
        const end = this.#outbox.datagramBytesMax - listBytes
        fits = this.#sections.write(writer, member, from, end, false, now, sender) === member.maxVersion
        if (!fits) break
      }
    }
    if (!fits) writer.truncate(head)
    this.#sections.end(writer)
    writer.varint(requested.length)
    for (const id of requested) {
      const member = this.#mesh.withId(id)
      if (member === undefined) writeUnknown(writer, id)
      else writeEntry(writer, member, now)
    }
    // The partner is not sent the logs of its earlier incarnations, so these are left out.
    const isListed = (member: Member): boolean => member.name !== header.name
    if (lists) {
      const listed = this.#sharedMembers(now).filter(isListed)
      writeLogList(writer, listed, this.#joining.progress(now), this.#tables.deepSum, now)
    }
    this.#reply(header, sender, writer.take(), via)
    if (!fits) this.#transfers.start(header.name, needs, now, header.incarnation)
  }

  #reply(header: Header, sender: Member | undefined, bytes: Uint8Array, via: Send['via']): void {
    if (via === 'datagram' && bytes.length <= this.#outbox.datagramBytesMax && this.#outbox.datagramsReach(sender)) {
      this.#outbox.datagram('repair', header.name, [bytes])
    } else this.#outbox.stream('repair', header.name, [bytes])
  }

  onDelta(reader: Reader, header: Header, sender: Member | undefined, via: Send['via'], now: number): void {
    const token = reader.varint()
    const asks = reader.u8() === 1
    if (!asks && this.#isProbeAnswer(token, sender, via)) return
    if (!asks && this.#pending.get(token)?.partner === header.name) this.#mesh.admit(header.name, header.incarnation)
    this.#readRates(reader, now)
    let hasNew = false
    let hasRepeats = false
    this.#sections.readAll(reader, header.name, now, (outcome) => {
      if (outcome.advanced) hasNew = true
      else if (outcome.member !== undefined && !outcome.gap) hasRepeats = true
      this.#onSection(outcome, header, via, now)
    })
    if (hasRepeats && !hasNew && reader.source.length > this.#config.maxDatagramBytes) {
      this.#measuredGraceMs = Math.min(graceMsMax, this.#graceMs(now) * 2)
      this.#measuredAt = now
    }
    const entries = readEntries(reader)
    if (this.#mesh.isJoining && !asks) this.#seedAnswered(token, reader, header.name, now)
    // An unknown sender may have introduced itself in this delta.
    const from = sender ?? this.#mesh.named(header.name)
    const isSender = from?.identity.incarnation === header.incarnation
    const pulled = asks || from === undefined ? false : this.#answered(token, from, via, now)
    if (hasNew || hasRepeats || entries.length > 0) {
      this.#repairPauseMs = repairPauseMsMin
      this.#failedRepairs = 0
    } else if (pulled) this.#repairPauseMs = Math.min(this.#config.gossipIntervalMs, this.#repairPauseMs * 2)
    const needs: Need[] = []
    const requested = new Set<Member>()
    for (const entry of entries) {
      const member = this.#mesh.withId(entry.id)
      if (member === undefined || member === from || requested.has(member)) continue
      if (member === this.#mesh.self) {
        if (isSender) from.editContact().heldVersion = Math.max(from.contact.heldVersion, entry.max)
        // This is a receipt, and the rest is on its way.
        if (entry.incoming && !asks) continue
      }
      if (!canAdvance(member, entry)) continue
      requested.add(member)
      needs.push({ member, from: needsResync(member, entry.max, entry.gc) ? 0 : entry.max })
    }
    if (needs.length === 0 && !asks) return
    this.#respond({ token: asks ? token : 0, asks: false }, header, isSender ? from : undefined, needs, [], via, now)
  }

  /**
   * After a broadcast over a connection or a slow link, expects more of the same log for a while and requests no
   * repair. A gap ends that, also for the late batches of a slow relay.
   */
  expectMore({ member, gap, reached, latest }: SectionOutcome, via: Send['via'], now: number): void {
    if (member === undefined) return
    const { incomingUntil, disorderedVersion } = member.contact
    if (gap) {
      if (incomingUntil > now) member.editContact().incomingUntil = -Infinity
      if (via === 'stream') member.editContact().disorderedVersion = latest
    } else if (reached >= disorderedVersion && (via === 'stream' || this.#graceMs(now) > slowGraceMs)) {
      const ms = reached < latest ? incomingMs : Math.max(moreExpectedMs, 2 * this.#graceMs(now))
      if (now + ms > incomingUntil) member.editContact().incomingUntil = now + ms
    }
  }

  #onSection(outcome: SectionOutcome, header: Header, via: Send['via'], now: number): void {
    const { member, gap, reached, latest, doubted } = outcome
    if (gap) this.sectionIncomplete(outcome, header.name, now)
    // Only an answer tells a peer whose clock went back from a late message.
    if (doubted !== undefined) this.missingFrom(doubted, now)
    if (member === undefined) return
    const until = reached < latest && via === 'stream' ? now + incomingMs : -Infinity
    if (!gap && member.contact.incomingUntil !== until) member.editContact().incomingUntil = until
    if (outcome.introduced && this.#strangers.delete(member.name)) this.#introduced(member, now)
  }

  #seedAnswered(token: number, reader: Reader, name: string, now: number): void {
    const asked = this.#pending.get(token)
    if (reader.left > 0) this.#joining.answered(asked?.partner ?? name, name, readLogList(reader), now)
    else if (asked?.joins === true) this.#joining.answered(asked.partner, name, undefined, now)
  }

  /** Handles an answer. Returns whether it belongs to a repair. */
  #answered(token: number, from: Member, via: Send['via'], now: number): boolean {
    const requested = this.#pending.get(token)
    if (requested === undefined) return false
    this.#pending.delete(token)
    if (via === 'datagram') this.#outbox.answered(from, now)
    this.#seeds.answered(requested.partner, from.name)
    this.#listedSeeds.answered(requested.partner, from)
    this.#answeredBy(from, requested.at, now)
    return requested.isRepair
  }
}

function lag(need: Need): number {
  return need.member.maxVersion - need.from
}
