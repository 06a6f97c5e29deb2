import { counterMax, Malformed } from './wire/bytes.js'
import type { Reader } from './wire/bytes.js'
import { type Capabilities, capabilitiesKey } from './capabilities.js'
import type { GossipConfig } from './config.js'
import type { Effects } from './effects.js'
import { isLibrarys, isShared, Kind } from './state/entry.js'
import type { Entry } from './state/entry.js'
import { TelepathineError } from '../common/errors.js'
import { AntiEntropy } from './spread/anti-entropy.js'
import type { BorrowedBytes } from '../common/pure/borrowed.js'
import { Expiry } from './state/expiry.js'
import { FlowControl } from './spread/flow.js'
import { decodeFormer, encodeFormer, formerKey, HeardEvents } from './state/heard-events.js'
import { identify } from './identity.js'
import { Joining } from './joining/joining.js'
import { KeySpace } from './state/keyspace.js'
import type { KeySpaceListener } from './state/keyspace.js'
import { Leaving } from './joining/leaving.js'
import { ListedSeeds } from './joining/listed-seeds.js'
import { Liveness, readSubject, membershipEntryMs } from './membership/liveness.js'
import { Member } from './membership/member.js'
import type { MemberState } from './membership/member.js'
import { Mesh } from './membership/mesh.js'
import { clusterTag, Message, readHeader } from './wire/message.js'
import type { Header } from './wire/message.js'
import { Broadcast } from './spread/broadcast.js'
import type { SignatureProvider } from './signing/signature-provider.js'
import { EffectQueue } from './effect-queue.js'
import type { ClassTraffic, TrafficClass } from './effect-queue.js'
import { OmissionReports } from './state/omission-reports.js'
import { checkRoom, checkRoomOfRelease, checkSizes, fitsAsCopy } from './state/own-limits.js'
import { open, Outbox } from './spread/outbox.js'
import type { Random } from '../common/pure/random.js'
import { lifetimeMsMax } from './wire/records.js'
import { Sections } from './wire/sections.js'
import { Seeds } from './joining/seeds.js'
import { Waking } from './membership/waking.js'
import { LogSignature } from './signing/log-signature.js'
import { LogRecords } from './tables/log-records.js'
import { Flag, flagsOf } from './tables/record.js'
import { Replication } from './tables/replication.js'
import { TableStore } from './tables/store.js'
import type { Table } from './tables/table.js'
import { crossings, thresholds } from '../common/pure/thresholds.js'
import { Transfers } from './spread/transfers.js'
import { copyOfValue, valueOf } from './state/value-heap.js'

/** How often members are checked for being dead long enough to forget. */
const forgetCheckMs = 1_000
/** A new incarnation exceeds the highest one that others remember by a random step of up to this many milliseconds. */
const incarnationSpread = 4_096
/** A broadcast that its sender began this many heartbeats ago is applied, but not relayed. */
const staleBeats = 20
/** The leave message stays in the own log this long, like the other membership messages. */
const leaveEntryMs = 60_000

/** What this peer knows of a peer. */
export interface PeerView {
  readonly name: string
  readonly incarnation: number
  readonly state: MemberState
  readonly maxVersion: number
  readonly gcVersion: number
  /** Highest heartbeat received. */
  readonly beat: number
  /** Suspicion level of the failure detector; 0 for peers that are not watched from here. */
  readonly phi: number
  /** Whether this peer observes it. */
  readonly isWatched: boolean
  /** How long the connection to it has left bytes unanswered; 0: it answers. */
  readonly muteMs: number
  /** Position on the first ring, 0 .. 2^32 - 1. */
  readonly place: number
  /** What its keys and values count towards `maxStateBytes`. */
  readonly stateBytes: number
}

/** A suspicion, a death or a refutation, from the log of the peer `by`. */
export interface MembershipMessage {
  readonly by: string
  readonly about: string
  readonly verdict: 'suspect' | 'dead' | 'alive'
  /** When it was written, on the clock of `now`. */
  readonly at: number
  /** False once the peer `about` has sent a higher heartbeat. */
  readonly stands: boolean
}

/** An encoded value. */
export interface HeldValue {
  readonly value: Uint8Array
  readonly version: number
  /** On the clock of `now`; undefined: it does not expire. */
  readonly deadline: number | undefined
}

/** Counters and gauges of one peer. */
export interface GossipStats {
  /** Messages and bytes sent, by class of traffic. */
  readonly sent: Readonly<Record<TrafficClass, Readonly<ClassTraffic>>>
  /** Messages and bytes received, by class of traffic. */
  readonly received: Readonly<Record<TrafficClass, Readonly<ClassTraffic>>>
  /** Messages dropped as malformed or from another cluster. */
  readonly rejected: number
  /** Messages, sections and entries of kinds that only a later release knows. */
  readonly unknown: number
  /** Own updates that wait to be sent. */
  readonly pendingBytes: number
  /** Rate that flow control allows for own updates. */
  readonly bytesPerSecondMax: number
  /** How often `set` and `say` returned false, and how often they threw `ERR_OVERLOAD`. */
  readonly held: number
  readonly refused: number
  /**
   * Age of the oldest own update that another peer lacked lately, or the longest time that a connection has left bytes
   * unanswered, whichever is longer. 0: no peer lags behind.
   */
  readonly lagMs: number
  /** Regular exchanges, repairs, and exchanges of both kinds without an answer. */
  readonly exchanges: { readonly regular: number; readonly pulled: number; readonly unanswered: number }
  /** Suspected losses that are being looked into. */
  readonly differences: number
}

/** Totals of what one peer stores of its cluster. */
export interface GossipCensus {
  /** Peers by state, including this one. */
  readonly members: Readonly<Record<MemberState, number>>
  /** Highest suspicion level among the watched peers. */
  readonly phiMax: number
  /** Own keys and events, and those of all other peers. */
  readonly own: HeldAmount
  readonly others: HeldAmount
}

/** Number and size of entries. */
export interface HeldAmount {
  keys: number
  /** As counted by `maxStateBytes` and `maxEventBytes`. */
  stateBytes: number
  eventBytes: number
}

/**
 * The gossip protocol as a state machine without I/O. Its inputs are messages, the time and the user's commands. It
 * collects {@link Effects} until the host drains and performs them.
 *
 * It opens no socket, sets no timer, and reads no clock. Its only randomness is the `random` it was given. So the same
 * calls always have the same effects, and the simulator can repeat any run. `lib/host/host.ts` connects it to the
 * network.
 */
export class Gossip {
  readonly config: GossipConfig
  /** The shared tables. They survive `leave` and `start`. */
  readonly tables: TableStore
  readonly #records: LogRecords
  readonly #tag: readonly [number, number]
  readonly #random: Random
  readonly #signatureProvider: SignatureProvider | undefined
  readonly #effects = new EffectQueue()
  readonly #expiry = new Expiry()
  readonly #seeds: Seeds
  /** The own log. It survives `leave` and `start`. */
  readonly #own: KeySpace
  readonly #heard: HeardEvents
  #running: Components | undefined
  /** Set from the leave message until the peer has stopped. */
  #leaving: Leaving | undefined
  /** When the peer last stopped; Infinity: never. */
  #leftAt = Infinity
  /** Version of the user's last write in the own log; 0: there is none. */
  #writtenVersion = 0
  #rejected = 0
  #unknown = 0
  #held = 0
  #refused = 0
  readonly #received: Record<TrafficClass, ClassTraffic> = {
    news: { messages: 0, bytes: 0 },
    repair: { messages: 0, bytes: 0 },
    liveness: { messages: 0, bytes: 0 },
  }
  /** Whether the own log has grown since the last tick. */
  #hasNewEntries = false
  /** Whether `set` or `say` returned false, and a `drain` notice must follow. */
  #saturated = false
  #nextForget = Infinity
  /** First heartbeat of the next incarnation. */
  #beat = 0
  /** Time of the latest call, for notices made on the way. */
  #now = 0

  /**
   * With a `provider`, logs are signed, and each peer can write only its own log. That requires `identified`
   * connections.
   */
  constructor(config: GossipConfig, random: Random, provider?: SignatureProvider) {
    const capabilities = config.capabilities?.withLimits(config)
    this.config = capabilities === config.capabilities ? config : { ...config, capabilities }
    this.tables = new TableStore(config, this.#expiry, provider)
    this.#records = new LogRecords(this.tables, provider !== undefined)
    this.#heard = new HeardEvents(config.maxPeers)
    this.#tag = clusterTag(config.cluster)
    this.#random = random
    this.#signatureProvider = provider
    this.#own = new KeySpace('', config, this.#expiry, this.#listener, provider !== undefined)
    this.#seeds = new Seeds(() => this.#runningOrThrow.mesh, config.forgetAfterMs)
  }

  /** Own name; empty before the first start. */
  get name(): string {
    return this.#own.name
  }

  get incarnation(): number {
    return this.#running?.mesh.self.identity.incarnation ?? 0
  }

  /** Whether this peer has started, and has not begun to leave. */
  get isMember(): boolean {
    return this.#running !== undefined && this.#leaving === undefined
  }

  // ---- start and stop

  /**
   * Starts the peer and keeps its keys. `incarnation` is usually the time in milliseconds since 1970; it must be higher
   * than in any earlier start under this name.
   */
  start(name: string, incarnation: number, now: number): void {
    this.#now = now
    this.#own.name = name
    this.tables.named(name)
    const { config } = this
    const random = this.#random
    const mesh = new Mesh(config, this.#expiry, this.#listener, this.#effects, this.#signatureProvider, this.#heard)
    const outbox = new Outbox(config, mesh, this.#effects)
    const sections = new Sections(mesh, config, (member, beat, claimed, at) => {
      liveness.learnHeartbeat(member, beat, at)
      if (claimed > beat) liveness.learnUnprovenHeartbeat(member, claimed, at)
    })
    const flow = new FlowControl()
    const broadcast = new Broadcast(config, mesh, outbox, sections, flow)
    const transfers = new Transfers(mesh, outbox, sections)
    const announce = (kind: Kind, value: Uint8Array, lifetimeMs: number, at: number): void => {
      // A peer that leaves gets no heartbeats any more, and its leave message must remain its last entry.
      if (this.#leaving !== undefined) return
      this.#write(kind, '', value, at + lifetimeMs, at)
      if (kind === Kind.dead) broadcast.avoidRelays()
    }
    const introduce = (member: Member, at: number): void => {
      if (!mesh.isWithheld(member, at)) broadcast.introduce(member, at)
    }
    const effects = this.#effects
    const stopped = (member: Member): void => broadcast.reroute(member)
    const liveness = new Liveness({ config, mesh, outbox, effects, random, announce, revived: introduce, stopped })
    const seeds = this.#seeds
    const listedSeeds = new ListedSeeds(mesh, random)
    const joining: Joining = new Joining({
      mesh,
      seeds,
      listedSeeds,
      forgetAfterMs: config.forgetAfterMs,
      ask: (address, withLogs, at) => antiEntropy.askForList(address, withLogs, at),
      tableSum: () => this.tables.sums.deep,
      fetch: (peer) => tables.fetch(peer),
      joined: () => {
        for (const { name: peer } of mesh.members()) if (peer !== name) mesh.reunited(peer, now - this.#leftAt)
        effects.notify({ kind: 'joined' })
      },
    })
    const tables: Replication = new Replication(
      {
        config,
        store: this.tables,
        mesh,
        outbox,
        isSigned: this.#signatureProvider !== undefined,
        own: {
          maxValueBytes: config.maxValueBytes,
          copy: (key, record, deadline, at) => this.#copy(key, record, deadline, at),
          withdraw: (key, at) => void this.delete(key, at, true),
        },
        sentVersion: () => broadcast.sentVersion,
        isJoining: () => !joining.hasJoined,
        progressed: (at) => joining.progressed(at),
        pulled: (peer, at) => joining.pulled(peer, at),
        learned: (at) => {
          mesh.markChanged(mesh.self, at)
          if (joining.hasJoined) antiEntropy.exchange(at)
        },
      },
      incarnation,
    )
    mesh.returned = (member) => tables.returned(member)
    const waking = new Waking(config, mesh, (member, at) => antiEntropy.exchangeWith(member, at), now)
    const omissions = new OmissionReports(config, mesh, outbox, effects)
    const parts = { config, mesh, outbox, sections, transfers, liveness, flow, random, seeds, listedSeeds, joining }
    const blocked = (address: string): void => {
      this.#reject(listedSeeds.blamedFor(address) ?? address, 'answers datagrams, but TCP does not get through')
    }
    const answered = (member: Member, askedAt: number, at: number): void => {
      waking.answered(member, askedAt, at)
      this.#leaving?.answered(member)
    }
    const antiEntropy: AntiEntropy = new AntiEntropy({ ...parts, tables, introduced: introduce, blocked, answered })
    this.#running = { ...parts, broadcast, antiEntropy, waking, omissions, tables }
    this.#startIncarnation(incarnation, false)
    broadcast.start()
    liveness.start(now)
    antiEntropy.start(now)
    seeds.restart(now)
    joining.start()
    this.#nextForget = now + forgetCheckMs
  }

  /** Begins a new incarnation: the own entries are numbered from 1 again. */
  #startIncarnation(incarnation: number, keepEvents: boolean): void {
    const { mesh, tables } = this.#runningOrThrow
    const owner = { cluster: this.config.cluster, name: this.#own.name, incarnation }
    // Heartbeats continue from the previous incarnation. A higher one refutes suspicions of it.
    let beat = (): number => this.#beat
    this.#own.signature = this.#signatureProvider && LogSignature.forSelf(this.#signatureProvider, owner, () => beat())
    const former = keepEvents ? [...decodeFormer(this.#valueOf(this.#own, formerKey)), this.incarnation] : undefined
    this.#own.restart(this.config, former && encodeFormer(former), this.#now)
    if (this.#writtenVersion > 0) this.#writtenVersion = this.#own.maxVersion
    const self = new Member(identify(this.#own.name, incarnation), this.#own)
    self.beat = beat()
    beat = () => self.beat
    mesh.setSelf(self)
    for (const member of mesh.members()) if (member.contact.heldVersion > 0) member.editContact().heldVersion = 0
    this.#hasNewEntries = true
    if (this.#own.sharedBytes > 0) tables.logged(this.#own, this.#now)
    if (this.#leaving !== undefined) this.beginLeave(this.#now, this.#leaving.until)
  }

  #valueOf(space: KeySpace, key: string): Uint8Array | undefined {
    const entry = space.get(key, this.#now)
    return entry && valueOf(entry)
  }

  get #runningOrThrow(): Components {
    if (this.#running !== undefined) return this.#running
    throw new TelepathineError('ERR_STOPPED', 'the peer is not running: call start() first')
  }

  /**
   * Announces that this peer leaves, and asks the others to confirm its log. The host goes on until
   * {@link Gossip.unconfirmed} is set, at `until` at the latest. Then it calls `leave`.
   */
  beginLeave(now: number, until: number): void {
    const { mesh, antiEntropy, joining, tables } = this.#runningOrThrow
    tables.beginLeave(now)
    this.#write(Kind.leave, '', new Uint8Array(0), until + leaveEntryMs, now)
    this.#leaving = new Leaving(
      {
        mesh,
        ask: (member, overConnection, at) => antiEntropy.askForReceipt(member, overConnection, at),
        lacksTables: (member, isDeep) => tables.mayLack(member, isDeep),
        handOver: (member, overConnection) => tables.handOver(member, overConnection),
        hasTables: !this.tables.isEmpty,
        awaitsSeeds: () => joining.awaitsSeeds,
        awaitsStrangers: () => antiEntropy.awaitsStrangers,
      },
      this.#writtenVersion,
      now,
      until,
    )
  }

  /** After `beginLeave`: the peers that may lack own writes. Undefined while this peer must go on. */
  get unconfirmed(): readonly string[] | undefined {
    return this.#leaving?.unconfirmed
  }

  /** An event has reached no handler, because the peer stops. If it starts again in time, it hears the event then. */
  unheard(peer: string, sequence: number): void {
    const space = this.#running?.mesh.named(peer)?.space
    if (space !== undefined) space.unheardSequence = Math.min(space.unheardSequence, sequence)
  }

  /** Leaves at once. The host performs the drained effects and closes; `start` may follow. */
  leave(now: number): void {
    const { broadcast, mesh, transfers, liveness, tables } = this.#runningOrThrow
    this.#now = now
    if (this.#leaving === undefined) this.#write(Kind.leave, '', new Uint8Array(0), now + leaveEntryMs, now)
    if (mesh.liveCount > 0 && this.#leaving?.isUnheard !== false) broadcast.leave(liveness.neighbours, now)
    transfers.clear()
    tables.close()
    mesh.close(now)
    this.#own.sent(Infinity)
    this.#leftAt = now
    this.#running = this.#leaving = undefined
  }

  /**
   * Adds a seed, which is contacted until it answers. Returns false for a known seed and for the own address.
   *
   * @param isAdded whether it may be contacted less often after a long silence
   */
  join(address: string, isAdded = false): boolean {
    const isNew = address !== this.name && this.#seeds.add(address, isAdded)
    if (isNew && this.#running?.mesh.liveCount === 0) this.#running.joining.start()
    return isNew
  }

  /** Announces, before the start, that {@link Gossip.listSeed} will bring the addresses of a function. */
  expectSeedFunction(): void {
    this.#seeds.hasFunction = true
  }

  /** Sets the addresses that a seed stands for, until `leave`. Those that are not live members are contacted. */
  listSeed(seed: string, addresses: readonly string[], now: number): void {
    this.#running?.listedSeeds.set(seed, addresses, now)
  }

  /** Whether host names of seeds are being looked up. */
  set isLookingUp(isLookingUp: boolean) {
    if (this.#running !== undefined) this.#running.joining.isLookingUp = isLookingUp
  }

  /** Whether this peer holds what the cluster held when it came, is alone, or has given up waiting. */
  get hasJoined(): boolean {
    return this.#running?.joining.hasJoined === true
  }

  /** Whether it has joined, and lacks nothing of what the cluster held. */
  get isComplete(): boolean {
    return this.#running?.joining.isComplete === true
  }

  /** Whether any seed was added. */
  get hasSeeds(): boolean {
    return this.#seeds.size > 0
  }

  /** Whether the peer behind a seed is known and alive. */
  isJoined(address: string): boolean {
    return this.#running !== undefined && (this.#seeds.isJoined(address) || this.#running.listedSeeds.isJoined(address))
  }

  // ---- input

  /**
   * Handles one message. Never throws on bad input: malformed messages are dropped and counted. The header names the
   * sender. `from` is used in reports, and must match that name on `identified` connections.
   *
   * @returns false for a heartbeat without news: there is nothing to drain, and `nextWake` has not changed
   */
  receive(bytes: Uint8Array, via: 'datagram' | 'stream', from: string, now: number): boolean {
    const running = this.#running
    if (running === undefined) return false
    this.#now = now
    running.waking.notice(now)
    try {
      const reader = open(bytes, via)
      if (reader === undefined) throw new Malformed('damaged on the way')
      const header = readHeader(reader, this.#tag)
      const forged = typeof header !== 'string' && this.config.identified && header.name !== from
      if (typeof header === 'string') this.#reject(from, header)
      else if (forged) this.#reject(from, `speaks in the name of ${header.name}`)
      else if (!this.#dispatch(running, reader, header, via, now)) return false
      this.#unknown += reader.unknown
    } catch (error) {
      if (!(error instanceof Malformed)) throw error
      this.#reject(from, error.message)
    }
    if (running.sections.higherIncarnation > 0) this.#skipPastIncarnation(running)
    this.#leaving?.changed(now)
    return true
  }

  /** Returns false if the message changed nothing. */
  #dispatch(running: Components, reader: Reader, header: Header, via: 'datagram' | 'stream', now: number): boolean {
    const { mesh, liveness, antiEntropy, broadcast, sections } = running
    const named = mesh.named(header.name)
    if (named === mesh.self) return false
    const received = this.#received[classOf(header.kind)]
    received.messages++
    received.bytes += reader.source.length
    const sender = named?.identity.incarnation === header.incarnation ? named : undefined
    if (sender !== undefined) liveness.heardFrom(sender, header.beat, now)
    const isStranger = sender === undefined && (named === undefined || named.identity.incarnation < header.incarnation)
    switch (header.kind) {
      case Message.heartbeat:
        if (sender !== undefined) {
          const knowledge = liveness.onHeartbeat(reader, header, sender, via)
          return antiEntropy.compareSummary(sender, knowledge, now) || !this.#effects.isEmpty
        }
        if (isStranger) antiEntropy.missingFrom(header.name, now)
        break
      case Message.echo:
        if (sender !== undefined) liveness.onEcho(reader, sender, via, now)
        break
      case Message.digest:
        antiEntropy.onDigest(reader, header, sender, via, now)
        break
      case Message.delta:
        antiEntropy.onDelta(reader, header, sender, via, now)
        break
      case Message.news: {
        if (via === 'datagram') liveness.followUp(now)
        const isFresh = sender === undefined || header.beat >= sender.beat - staleBeats
        broadcast.receive(reader, isFresh && !mesh.mayBeStale(now), () => {
          sections.readAll(reader, header.name, now, (outcome) => {
            antiEntropy.expectMore(outcome, via, now)
            const missing = outcome.gap || (outcome.introduced && outcome.reached < outcome.latest)
            if (missing) antiEntropy.sectionIncomplete(outcome, header.name, now)
          })
        })
        break
      }
      case Message.table:
        running.tables.receive(reader, header.name, sender, via, now)
        break
      case Message.omission:
        if (sender !== undefined) running.omissions.receive(reader, sender)
        break
      default:
        reader.unknown++
    }
    return true
  }

  /** Begins a new incarnation, because other peers remember a higher one of this name: the clock went back. */
  #skipPastIncarnation(running: Components): void {
    // A random step keeps two such incarnations apart. An earlier one may have reacted to the same report, unknown to
    // its sender.
    const incarnation = running.sections.higherIncarnation + 1 + this.#random.below(incarnationSpread)
    running.sections.higherIncarnation = 0
    if (incarnation <= this.incarnation || incarnation > counterMax) return
    // Peers that remember the higher incarnation have no heartbeat of this one.
    this.#beat = running.mesh.self.beat
    this.#startIncarnation(incarnation, true)
    running.transfers.clear()
    running.broadcast.start()
  }

  /**
   * Called when the certificates were replaced. The current incarnation keeps its first certificate. If that one is no
   * longer trusted, a new incarnation begins, so that new peers accept this one.
   */
  certificatesChanged(now: number): void {
    const certificate = this.#own.signature?.certificate
    if (this.#running === undefined || certificate === undefined) return
    if (this.#signatureProvider?.trust(certificate, this.name, this.incarnation) !== undefined) return
    this.tick(now)
    this.#beat = this.#running.mesh.self.beat
    this.#startIncarnation(this.incarnation + 1, false)
    this.#running.transfers.clear()
    this.#running.broadcast.start()
  }

  #reject(from: string, reason: string): void {
    this.#rejected++
    this.#effects.notify({ kind: 'rejected', from, reason })
  }

  /** A connection to a peer is open. */
  linkUp(peer: string, now: number): void {
    this.#running?.liveness.streamReplaced(peer)
    this.#running?.antiEntropy.connected(peer)
    this.backlog(peer, 0, now)
  }

  /** A connection was closed, or could not be opened. */
  linkDown(peer: string, how: 'closed' | 'refused' | 'unreachable', now: number): void {
    if (this.#running === undefined) return
    this.#now = now
    const { mesh, liveness, transfers, broadcast, antiEntropy, listedSeeds, joining } = this.#running
    this.#leaving?.changed(now)
    if (how !== 'closed') joining.failed(peer, how === 'refused', now)
    transfers.stop(peer)
    antiEntropy.disconnected(peer)
    this.#running.tables.disconnected(peer)
    liveness.streamReplaced(peer)
    const seed = how === 'closed' ? undefined : listedSeeds.blamedFor(peer)
    const isMissed =
      seed !== undefined && (this.#seeds.has(seed) ? !this.#seeds.isJoined(seed) : listedSeeds.isMissed(seed))
    if (isMissed) antiEntropy.probe(peer, now)
    const member = mesh.named(peer)
    if (member === undefined) return
    const contact = member.editContact()
    contact.queuedBytes = 0
    contact.fullSince = Infinity
    broadcast.unblock()
    if (how !== 'refused') return
    if (member.state === 'dead' && this.#leaving !== undefined) contact.wasRefused = true
    liveness.connectionRefused(member, now)
  }

  /** Bytes sent over a connection have been unanswered for `ms`. */
  unanswered(peer: string, ms: number, now: number): void {
    this.#now = now
    this.#running?.liveness.streamUnanswered(peer, ms, now)
  }

  /** Reports the bytes queued for a peer: after each send over its connection, and when it has drained. */
  backlog(peer: string, bytes: number, now: number): void {
    if (this.#running === undefined) return
    this.#now = now
    const { mesh, transfers, broadcast } = this.#running
    const member = mesh.named(peer)
    if (member !== undefined) {
      const contact = member.editContact()
      if (bytes < contact.queuedBytes) broadcast.unblock()
      contact.queuedBytes = bytes
      if (bytes < thresholds.queuedBytesHigh) contact.fullSince = Infinity
      else crossings.queuedBytesHigh++
    }
    transfers.pump(peer, bytes, now)
    this.#running.tables.backlog(peer, bytes, now)
  }

  // ---- timers

  /** Does what is due. The host calls it at `nextWake`; earlier calls are harmless. */
  tick(now: number): void {
    const running = this.#running
    if (running === undefined) return
    this.#now = now
    const { mesh, broadcast, liveness, antiEntropy, flow, joining, waking, tables } = running
    waking.notice(now)
    this.#expiry.run(now)
    if (this.#hasNewEntries) {
      this.#hasNewEntries = false
      mesh.markChanged(mesh.self, now)
    }
    liveness.tick(now)
    broadcast.flush(now)
    // A peer that leaves keeps what it may have to send again.
    if (this.#leaving === undefined) this.#own.sent(mesh.liveCount === 0 ? Infinity : broadcast.sentVersion)
    antiEntropy.tick(now)
    joining.tick(now)
    tables.tick(now)
    waking.tick(now)
    this.#leaving?.tick(now)
    if (now >= this.#nextForget) {
      this.#nextForget = now + forgetCheckMs
      this.#forget(mesh, now)
    }
    if (this.#saturated && broadcast.pendingBytes * 2 < flow.patience(this.config.sendBudgetBytes)) {
      this.#saturated = false
      this.#effects.notify({ kind: 'drain' })
    }
  }

  /** When to call `tick` next. A time in the past means at once, and Infinity never. */
  nextWake(): number {
    const running = this.#running
    if (running === undefined) return Infinity
    if (this.#hasNewEntries || !this.#effects.isEmpty) return this.#now
    const { liveness, antiEntropy, broadcast, mesh, joining, waking, tables } = running
    const forget = mesh.stopped.size > 0 ? this.#nextForget : Infinity
    const leaving = this.#leaving?.nextWake ?? Infinity
    const wake = Math.min(liveness.nextWake, antiEntropy.nextWake, broadcast.nextWake(this.#now), tables.nextWake)
    return Math.min(wake, this.#expiry.nextDue, forget, joining.nextWake, waking.nextWake, leaving)
  }

  #forget(mesh: Mesh, now: number): void {
    const { forgetAfterMs } = this.config
    for (const member of mesh.stopped) {
      // The summary excludes a dead member after half of `forgetAfterMs`.
      if (now >= member.lostAt + forgetAfterMs / 2) mesh.summary.touch(member)
      if (now >= member.contact.stoppedAt + forgetAfterMs) mesh.forget(member, now)
    }
  }

  /** Returns the effects collected since the last call. */
  drain(): Effects {
    const effects = this.#effects.drain()
    for (const peer of effects.drops) {
      this.#running?.transfers.stop(peer)
      this.#running?.tables.disconnected(peer)
      this.#running?.liveness.streamReplaced(peer)
    }
    if (effects.drops.length > 0) this.#running?.broadcast.unblock()
    return effects
  }

  // ---- commands

  /**
   * Sets an own key. Without `ttlMs` it never expires.
   *
   * Throws `ERR_TOO_LARGE` if the key, the value or all keys together exceed their limit. Throws `ERR_OVERLOAD` if more
   * than `maxBacklogBytes` wait to be sent. The library's own keys have further room.
   *
   * @returns false if more waits to be sent than the budget; a `drain` notice follows
   */
  set(key: string, value: BorrowedBytes, ttlMs: number | undefined, now: number): boolean {
    checkSizes(this.config, key, value)
    checkRoom(this.config, this.#own, key, value, this.#hasEarlierRelease)
    if (!isLibrarys(key)) this.#checkSending(key, value, now)
    this.#write(Kind.set, key, value, ttlMs === undefined ? Infinity : now + Math.max(0, ttlMs), now)
    return this.#isWithinBudget()
  }

  /**
   * Writes a record to a shared table; see `tables/record.ts`. Returns and throws like `set`. The limit is
   * `maxSharedBytes`, and it refuses no deletion.
   */
  share(table: Table, key: string, record: BorrowedBytes, ttlMs: number | undefined, now: number): boolean {
    const stored = table.prefix + key
    checkSizes(this.config, stored, record)
    if ((flagsOf(record) & Flag.deleted) === 0) this.tables.checkRoom(table, key, record.length)
    this.#checkSending(stored, record, now)
    const entry = this.#write(Kind.set, stored, record, ttlMs === undefined ? Infinity : now + ttlMs, now)
    this.#records.mergeOwn(entry, now)
    this.#running?.tables.wrote(this.#own, now)
    this.tables.keepBudgets(now)
    return this.#isWithinBudget()
  }

  /** Writes an entry of a table to the own log, for release 1.1.0. Returns false if there is no room for it. */
  #copy(key: string, record: Uint8Array, deadline: number, now: number): boolean {
    if (!fitsAsCopy(this.config, this.#own, key, record)) return false
    this.#write(Kind.set, key, record, deadline, now)
    this.#running?.tables.logged(this.#own, now)
    return true
  }

  /** Deletes an own key. Returns false if there was none. With `mayWait` others learn it at the next exchange. */
  delete(key: string, now: number, mayWait = false): boolean {
    if (this.#own.get(key, now) === undefined) return false
    this.#write(Kind.tombstone, key, new Uint8Array(0), now + this.config.tombstoneGraceMs, now, mayWait)
    return true
  }

  /**
   * Publishes an event. Returns and throws like `set`. With `mayWait` it can wait for the next exchange. Without
   * `forNewcomers`, peers that join later ignore it.
   */
  say(
    event: string,
    value: BorrowedBytes,
    lifetimeMs: number,
    mayWait: boolean,
    now: number,
    forNewcomers = true,
  ): boolean {
    checkSizes(this.config, event, value)
    this.#checkBacklog()
    // An event does not outlast its incarnation, so the caller keeps it for the next one.
    if (this.#leaving !== undefined) return true
    this.#write(Kind.event, event, value, now + lifetimeMs, now, mayWait, forNewcomers)
    return this.#isWithinBudget()
  }

  #write(
    kind: Kind,
    key: string,
    value: BorrowedBytes,
    deadline: number,
    now: number,
    mayWait = false,
    forNewcomers = true,
  ): Entry {
    this.#now = now
    const latest = deadline === Infinity ? Infinity : now + lifetimeMsMax
    const entry = this.#own.write(kind, key, value, Math.min(deadline, latest), now, forNewcomers)
    if (kind === Kind.event || (kind < Kind.event && !isLibrarys(key))) this.#writtenVersion = this.#own.maxVersion
    this.#hasNewEntries = true
    this.#running?.broadcast.queue(key.length + value.length + 16, mayWait, now)
    return entry
  }

  #isWithinBudget(): boolean {
    if (this.#running === undefined) return true
    const { broadcast, flow } = this.#running
    if (broadcast.pendingBytes < flow.patience(this.config.sendBudgetBytes)) return true
    this.#saturated = true
    this.#held++
    return false
  }

  readonly #hasEarlierRelease = (): boolean => this.#running?.mesh.allUnderstand('omissions') === false

  #checkSending(key: string, value: BorrowedBytes, now: number): void {
    if (this.#running?.tables.needsCopies === true) checkRoomOfRelease(this.config, this.#own, key, value, now)
    this.#checkBacklog()
  }

  #checkBacklog(): void {
    const pending = this.#running?.broadcast.pendingBytes ?? 0
    if (pending < this.config.maxBacklogBytes) return
    this.#saturated = true
    this.#refused++
    const advice = 'wait for drain when set or say return false'
    throw new TelepathineError('ERR_OVERLOAD', `${pending} bytes wait to be sent, the most allowed; ${advice}`)
  }

  /** Begins an exchange with a random peer now. */
  exchange(now: number): void {
    this.#now = now
    this.#running?.antiEntropy.exchange(now)
  }

  /** The value of a key of any peer, this one included, or undefined. */
  get(peer: string, key: string, now: number): HeldValue | undefined {
    const entry = key === '' ? undefined : this.#space(peer)?.get(key, now)
    if (entry === undefined) return undefined
    const deadline = entry.deadline === Infinity ? undefined : entry.deadline
    return { value: valueOf(entry), version: entry.version, deadline }
  }

  /** Whether the peer has announced its capabilities. They are then an entry of its log. */
  hasAnnounced(peer: string): boolean {
    return this.#running?.mesh.named(peer)?.capabilities !== undefined
  }

  /** Whether a peer understands an addition to the protocols; see `capabilities.ts`. */
  understands(peer: string, addition: string): boolean {
    return this.#running?.mesh.named(peer)?.capabilities?.additions.has(addition) === true
  }

  /** Whether all live peers understand it. */
  allUnderstand(addition: string): boolean {
    return this.#running?.mesh.allUnderstand(addition) === true
  }

  keys(peer: string, now: number): string[] {
    return this.#space(peer)?.keys(now) ?? []
  }

  /** Names of other peers: `live` are alive or suspect, `dead` are dead or have left. */
  peers(which: 'all' | 'live' | 'dead'): string[] {
    const names: string[] = []
    const mesh = this.#running?.mesh
    if (mesh === undefined) return names
    for (const member of mesh.members()) {
      if (member === mesh.self || !member.introduced) continue
      if (which === 'all' || member.isLive === (which === 'live')) names.push(member.name)
    }
    return names
  }

  /** Without `now`, `phi` and `muteMs` are 0: the simulator looks at peers too often to compute them each time. */
  peer(name: string, now?: number): PeerView | undefined {
    const member = this.#running?.mesh.named(name)
    if (member === undefined) return undefined
    const { identity, state, beat, maxVersion, gcVersion } = member
    const {
      incarnation,
      places: [place],
    } = identity
    const { detector } = member.contact
    const phi = now === undefined ? 0 : (detector?.phi(Math.max(now, this.#now)) ?? 0)
    const stateBytes = member.space?.valueBytes ?? 0
    const isWatched = detector !== undefined
    const muteMs = now === undefined ? 0 : (this.#running?.liveness.unansweredMs(Math.max(now, this.#now), name) ?? 0)
    return { name, incarnation, state, maxVersion, gcVersion, beat, phi, isWatched, muteMs, place, stateBytes }
  }

  /** All current suspicions, deaths and refutations. */
  membershipMessages(now: number): MembershipMessage[] {
    const messages: MembershipMessage[] = []
    for (const { name: by, space } of this.#running?.mesh.members() ?? []) {
      for (const entry of space?.membershipEntries(now) ?? []) {
        const verdict = verdicts.get(entry.kind)
        const said = verdict && readSubject(entry)
        if (!verdict || !said) continue
        const { name: about, incarnation, beat } = said
        const subject = this.#running?.mesh.named(about)
        const stands = subject?.identity.incarnation === incarnation && subject.beat <= beat
        messages.push({ by, about, verdict, at: entry.deadline - membershipEntryMs, stands })
      }
    }
    return messages
  }

  /** Counters since construction, and current gauges. */
  get stats(): GossipStats {
    const { broadcast, flow, antiEntropy, liveness } = this.#running ?? {}
    return {
      sent: this.#effects.sent,
      received: this.#received,
      rejected: this.#rejected,
      unknown: this.#unknown,
      pendingBytes: broadcast?.pendingBytes ?? 0,
      bytesPerSecondMax: flow?.rate ?? 0,
      held: this.#held,
      refused: this.#refused,
      lagMs: Math.max(flow?.lagMs(this.#now) ?? 0, liveness?.unansweredMs(this.#now) ?? 0),
      exchanges: antiEntropy?.counts ?? { regular: 0, pulled: 0, unanswered: 0 },
      differences: antiEntropy?.differences ?? 0,
    }
  }

  /** Names of the live observers of this peer that leave datagrams unanswered; all of them without `udp`. */
  get observersWithoutUDP(): string[] {
    return this.#running?.liveness.observersWithoutUDP ?? []
  }

  /** Whether a function lists seeds. */
  get hasSeedFunction(): boolean {
    return this.#seeds.hasFunction
  }

  /** The addresses that the seeds stand for, with this peer's name in place of its own. */
  get listedAddresses(): string[] {
    return this.#running?.listedSeeds.addresses() ?? []
  }

  /** Takes time in proportion to the number of peers. */
  census(now: number): GossipCensus {
    const members: Record<MemberState, number> = { alive: 0, suspect: 0, dead: 0, left: 0 }
    const others: HeldAmount = { keys: 0, stateBytes: 0, eventBytes: 0 }
    let phiMax = 0
    for (const member of this.#running?.mesh.members() ?? []) {
      if (!member.introduced) continue
      members[member.state]++
      phiMax = Math.max(phiMax, member.contact.detector?.phi(now) ?? 0)
      const { space } = member
      if (space === undefined || space === this.#own) continue
      others.keys += Math.max(0, space.valueCount - openingLength(member))
      others.stateBytes += space.valueBytes
      others.eventBytes += space.eventBytes
    }
    const { valueCount, valueBytes: stateBytes, eventBytes } = this.#own
    const keys = Math.max(0, valueCount - openingLength(this.config))
    return { members, phiMax, own: { keys, stateBytes, eventBytes }, others }
  }

  #space(peer: string): KeySpace | undefined {
    return peer === this.name ? this.#own : this.#running?.mesh.named(peer)?.space
  }

  // ---- changes in key spaces

  readonly #listener: KeySpaceListener = {
    changed: (space, entry) => {
      if (entry.key === capabilitiesKey) {
        const owner = this.#running?.mesh.named(space.name)
        if (owner?.space === space) this.#running?.mesh.setCapabilities(owner, copyOfValue(entry))
        return
      }
      if (entry.key === formerKey) {
        const heard = this.#heard.latest(space.name, decodeFormer(valueOf(entry)))
        space.heardSequence = Math.max(space.heardSequence, heard)
      }
      const deadline = entry.deadline === Infinity ? undefined : entry.deadline
      this.#effects.notify({ kind: 'set', peer: space.name, key: entry.key, value: valueOf(entry), deadline })
    },
    shared: (space, record) => {
      if (this.#leaving !== undefined && space !== this.#own) return
      this.#running?.tables.logged(space, this.#now)
      this.#records.mergeEntry(space, record, this.#now)
    },
    sharedMissed: (space) => {
      const owner = this.#running?.mesh.named(space.name)
      if (owner !== undefined) this.#running?.tables.missed(owner)
    },
    removed: (space, key) => {
      if (!isShared(key)) this.#effects.notify({ kind: 'delete', peer: space.name, key })
    },
    expired: (space, entry) => {
      const { key, deadline } = entry
      if (isShared(key)) return
      this.#effects.notify({ kind: 'expired', peer: space.name, key, value: copyOfValue(entry), deadline })
    },
    event: (space, entry) => {
      if (entry.version <= space.pastVersion && !entry.isForNewcomers) {
        if (this.understands(space.name, 'newcomers')) return
      }
      const { key: event, sequence } = entry
      this.#effects.notify({ kind: 'event', peer: space.name, event, value: valueOf(entry), sequence })
    },
    eventsMissed: (space, count) => {
      this.#effects.notify({ kind: 'missed', peer: space.name, count })
    },
    omitted: (space, omission, cause) => this.#running?.omissions.leftOut(space.name, omission, cause, this.#now),
    aboutPeer: (space, entry) => this.#announced(space, entry),
  }

  #announced(space: KeySpace, entry: Entry): void {
    const running = this.#running
    const member = running?.mesh.named(space.name)
    if (running === undefined || member === undefined || member.space !== space) return
    if (entry.kind === Kind.set) running.mesh.introduce(member, copyOfValue(entry))
    else running.liveness.onMembershipEntry(member, entry, this.#now)
  }
}

const verdicts: ReadonlyMap<Kind, MembershipMessage['verdict']> = new Map([
  [Kind.suspect, 'suspect'],
  [Kind.dead, 'dead'],
  [Kind.alive, 'alive'],
])

/** Entries at the beginning of a log that are not the user's keys. */
function openingLength({ capabilities }: { readonly capabilities: Capabilities | undefined }): number {
  return capabilities === undefined ? 1 : 2
}

/** Class of traffic that a message counts for. */
function classOf(kind: number): TrafficClass {
  if (kind === Message.news) return 'news'
  return kind === Message.digest || kind === Message.delta || kind === Message.table ? 'repair' : 'liveness'
}

/** Parts of a running peer. Each start makes new ones. */
interface Components {
  readonly mesh: Mesh
  readonly outbox: Outbox
  readonly sections: Sections
  readonly flow: FlowControl
  readonly broadcast: Broadcast
  readonly transfers: Transfers
  readonly liveness: Liveness
  readonly antiEntropy: AntiEntropy
  readonly listedSeeds: ListedSeeds
  readonly joining: Joining
  readonly waking: Waking
  readonly tables: Replication
  readonly omissions: OmissionReports
}
