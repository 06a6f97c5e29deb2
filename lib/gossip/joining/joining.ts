import type { GossipConfig } from '../config.js'
import type { EffectQueue } from '../effect-queue.js'
import { isName } from '../identity.js'
import type { ListedSeeds } from './listed-seeds.js'
import { sourcesMax, type JoinProgress, type JoinState, type LogList } from './log-list.js'
import type { Mesh } from '../membership/mesh.js'
import type { Requests } from '../spread/requests.js'
import type { Replication } from '../tables/replication.js'
import type { Seeds } from './seeds.js'

/** Without an answer or new entries for this long, a peer has joined with what it has, or alone. */
const patienceMs = 5_000
/** Time that the other seeds have after the first answer of a complete peer. */
const othersMs = 1_000
/** Least pause between two checks. It grows with the number of missing logs. */
const pauseMsMin = 5
/** Pause between two checks while nothing is on its way. */
const idlePauseMs = 250
/** Without new entries for this long, the sources are asked whether they still hold the missing logs. */
const stalledMs = 100
/** A source is asked again after this time. It doubles up to `askAgainMsMax`. */
const askAgainMs = 5
const askAgainMsMax = 2_000
/** Questions that may be open at a time. One that is older than `idlePauseMs` does not count. */
const questionsMax = 4
/** Such an address means something else on another machine. */
const loopback = /^(?:127\.|\[::1\]|localhost:)/

/** An address that was asked for its logs, or is to be. */
interface Source {
  /**
   * Undefined before it has answered. `unlisted`: without a list, as the first release does. `alias`: a peer with
   * another name has answered.
   */
  state: JoinState | 'unlisted' | 'alias' | 'failed' | undefined
  /** Its address, once the peer of that name has answered. */
  peer: string | undefined
  /** Versions still to be reached, by id of the log. */
  missing: Map<number, number>
  /** Whether its shared tables are still to be fetched. */
  hasTables: boolean
  /** Whether a peer has named it as complete. */
  isPromising: boolean
  askedAt: number
  answeredAt: number
  pauseMs: number
}

interface Parts {
  readonly config: GossipConfig
  readonly mesh: Mesh
  readonly effects: EffectQueue
  readonly seeds: Seeds
  readonly listedSeeds: ListedSeeds
  readonly requests: Requests
  readonly tables: Replication
}

/**
 * Decides when a new peer has joined: when it holds what the cluster held as it came.
 *
 * Each **source** answers with a list of its logs and their versions, and the peer waits until it has all of them. The
 * first sources are its seeds. A source that is joining itself names its own sources, and these are asked too. That
 * ends at a complete peer, or when all have answered: then the cluster consists of newcomers.
 *
 * A list can name a log that is gone before it arrives. So a source is asked again when nothing more arrives.
 */
export class Joining {
  /** Whether host names of seeds are being looked up. */
  isLookingUp = false
  readonly #parts: Parts
  readonly #mesh: Mesh
  readonly #stoppedMs: number
  /** By address. Beside seeds and their addresses, each answer adds at most `sourcesMax`. */
  readonly #sources = new Map<string, Source>()
  #nextCheck = Infinity
  #hasJoined = false
  #isComplete = false
  /** Whether a source has shared entries. */
  #hasMetTables = false
  /** Until when answers are waited for; Infinity before the first check. */
  #answersUntil = Infinity
  #firstCheckAt = Infinity
  #firstAnswerAt = Infinity
  #firstCompleteAt = Infinity
  /** Number of versions that were missing at the last check, and when it last fell. */
  #versionsLeft = 0
  #progressAt = 0

  /** `stoppedMs`: how long the peer was stopped before this start; negative before its first one. */
  constructor(parts: Parts, stoppedMs: number) {
    this.#stoppedMs = stoppedMs
    this.#parts = parts
    this.#mesh = parts.mesh
  }

  /** Begins to join, after the start or with the first seed of a peer that is alone. */
  start(): void {
    this.#sources.clear()
    this.#answersUntil = this.#firstCheckAt = this.#firstAnswerAt = this.#firstCompleteAt = Infinity
    this.#versionsLeft = 0
    this.#nextCheck = -Infinity
    this.#hasJoined = this.#isComplete = false
    this.#mesh.isJoining = true
  }

  /** Whether the peer has stopped waiting: it holds what the cluster held, is alone, or has run out of patience. */
  get hasJoined(): boolean {
    return this.#hasJoined
  }

  /** Whether it has joined, and lacks nothing that it knows of. */
  get isComplete(): boolean {
    return this.#isComplete
  }

  get nextWake(): number {
    return this.#nextCheck
  }

  /** Whether a seed may still turn out to be a peer. */
  get awaitsSeeds(): boolean {
    if (this.#hasJoined) return false
    const isOpen = (address: string): boolean => this.#isOpen(address)
    if (this.#parts.seeds.hasFunction && (this.isLookingUp || this.#ownAddresses().some(isOpen))) return true
    return this.#firstAnswerAt < Infinity || this.#parts.seeds.addresses().some(isOpen)
  }

  /** What a newcomer that asks this peer must know. */
  progress(now: number): JoinProgress {
    if (this.#isComplete || !this.#mesh.isJoining || this.#parts.seeds.size === 0) return complete
    const answered = [...this.#sources.values()].filter(({ peer }) => peer !== undefined && !this.#isGone(peer))
    const whole = answered.filter(isWhole)
    const sources = (whole.length > 0 ? whole : answered).map(({ peer }) => peer as string)
    if (whole.length > 0) return { state: 'receiving', sources }
    const isOpen = this.isLookingUp || this.#missesSeeds(now) || this.#ownAddresses().some((own) => this.#isOpen(own))
    if (now >= this.#answersUntil) return { state: 'gathering', sources }
    return { state: isOpen ? 'seeking' : 'gathering', sources: [...sources, ...this.#leads()] }
  }

  /** Addresses that have yet to answer, and that a newcomer could not find if this peer went. */
  #leads(): string[] {
    const isOnLoopback = loopback.test(this.#mesh.self.name)
    return [...new Set([...this.#ownAddresses(), ...this.#sources.keys()])].filter(
      (address) =>
        this.#isOpen(address) &&
        this.#mesh.named(address) === undefined &&
        isName(address) &&
        (isOnLoopback || !loopback.test(address)),
    )
  }

  /** A source has answered. `list` is undefined from the first release. */
  answered(address: string, peer: string, list: LogList | undefined, now: number): void {
    if (!this.#mesh.isJoining) return
    const source = this.#sourceAt(peer)
    // A seed can be another address than the name of its peer.
    if (address !== peer) this.#sourceAt(address).state = 'alias'
    const before = this.#countMissing()
    const missing = new Map(list?.logs.map(({ id, max }) => [id, max]))
    // What a complete source has received since its first list is not from before this peer came.
    if (source.state === 'complete' && list?.state === 'complete' && !this.#hasLostSome()) {
      for (const [id, version] of missing) missing.set(id, Math.min(version, source.missing.get(id) ?? 0))
    } else if (list !== undefined)
      source.hasTables = list.tableSum !== 0 && list.tableSum !== this.#parts.tables.deepSum
    this.#hasMetTables ||= list !== undefined && list.tableSum !== 0
    const state = list?.state ?? (source.state === 'complete' ? 'complete' : 'unlisted')
    if (source.state === 'unlisted' && state === 'unlisted') return
    Object.assign(source, { state, peer, answeredAt: now, missing: list === undefined ? source.missing : missing })
    if (isWhole(source)) {
      this.#firstCompleteAt = Math.min(this.#firstCompleteAt, now)
      // What only a lost source held is lost to the cluster.
      for (const other of this.#sources.values()) if (other !== source && this.#isLost(other)) giveUp(other)
    }
    for (const name of list?.sources ?? []) this.#consider(name, list?.state === 'receiving')
    if (before < this.#versionsLeft || before === 0) this.#progressAt = now
    this.#versionsLeft = this.#countMissing()
    if (this.#firstAnswerAt === Infinity) this.#answersUntil = now + patienceMs
    this.#firstAnswerAt = Math.min(this.#firstAnswerAt, now)
    this.#nextCheck = now
  }

  /** Entries of shared tables have arrived. */
  progressed(now: number): void {
    this.#progressAt = now
  }

  /** This peer holds the shared tables of a source. */
  pulled(peer: string, now: number): void {
    const source = this.#sources.get(peer)
    if (source?.hasTables !== true) return
    source.hasTables = false
    this.#nextCheck = now
  }

  /** An unknown peer has made contact. It may belong to the cluster that this peer is looking for. */
  met(name: string, now: number): void {
    if (!this.#mesh.isJoining || (this.#hasJoined && this.#firstAnswerAt < Infinity)) return
    if (this.#sources.get(name)?.state === 'failed') this.#sources.delete(name)
    this.#consider(name, false)
    this.#nextCheck = Math.min(this.#nextCheck, now)
  }

  /** An address cannot be reached. If a peer is about to start there, it holds nothing yet. */
  failed(address: string, how: 'refused' | 'unreachable', now: number): void {
    if (!this.#mesh.isJoining) return
    // A dial that has timed out may have met a stalled peer.
    const hasTimedOut = how === 'unreachable' && now >= this.#firstCheckAt + othersMs
    if (hasTimedOut && now < this.#answersUntil && this.#mesh.named(address) === undefined) return
    const isOwn = this.#parts.seeds.has(address) || this.#parts.listedSeeds.has(address)
    if (!isOwn && !this.#sources.has(address)) return
    this.#sourceAt(address).state = 'failed'
    if (this.#nextCheck < Infinity) this.#nextCheck = Math.min(this.#nextCheck, now)
  }

  tick(now: number): void {
    if (now < this.#nextCheck) return
    this.#firstCheckAt = Math.min(this.#firstCheckAt, now)
    this.#forgiveStall(now)
    for (const source of this.#sources.values()) this.#review(source, now)
    const versionsLeft = this.#countMissing()
    if (versionsLeft < this.#versionsLeft) this.#progressAt = now
    this.#versionsLeft = versionsLeft
    const awaited = this.#awaited(now)
    const isAlone = this.#firstAnswerAt === Infinity
    const isPatient = now < this.#answersUntil
    const seeks = this.#seeks(isAlone) || this.#missesSeeds(now)
    const lacksAnswers = awaited.length > 0 || (isPatient && this.#firstCompleteAt === Infinity && seeks)
    if (versionsLeft === 0 && !lacksAnswers) return this.#finish(isAlone)
    const hasGivenUp = versionsLeft === 0 ? !isPatient : now >= this.#progressAt + patienceMs
    if (hasGivenUp || this.#parts.seeds.size === 0) this.#announce()
    this.#ask(awaited, now)
    this.#fetchTables(awaited.length > 0)
    const isBusy = !this.#hasJoined && !isAlone && now < Math.max(this.#progressAt, this.#firstAnswerAt) + idlePauseMs
    const logs = [...this.#sources.values()].reduce((sum, { missing }) => sum + missing.size, 0)
    const deadlines = [this.#answersUntil, this.#firstCompleteAt + othersMs].filter((at) => at > now)
    this.#nextCheck = Math.min(now + (isBusy ? Math.max(pauseMsMin, logs / 100) : idlePauseMs / 5), ...deadlines)
    if (this.#hasJoined || isAlone) this.#nextCheck = Math.min(now + idlePauseMs, ...deadlines)
  }

  /** The tables of other newcomers come last, because a complete peer has most of theirs. */
  #fetchTables(awaitsAnswers: boolean): void {
    const sources = [...this.#sources.values()].filter((source) => source.hasTables && !this.#isLost(source))
    const peer = (sources.find(isWhole) ?? (awaitsAnswers ? undefined : sources[0]))?.peer
    if (peer !== undefined) this.#parts.tables.fetch(peer)
  }

  /** A late check means that this process was stalled, and could not receive anything. */
  #forgiveStall(now: number): void {
    if (this.#answersUntil === Infinity) this.#answersUntil = now + patienceMs
    else if (now > this.#nextCheck + idlePauseMs && !this.#hasJoined) {
      this.#answersUntil += now - this.#nextCheck
      this.#progressAt += now - this.#nextCheck
    }
  }

  #review(source: Source, now: number): void {
    if (source.state === 'unlisted' && now >= source.answeredAt + othersMs) {
      // In place of a list, the logs count that have begun to arrive.
      source.state = 'complete'
      source.missing = new Map(this.#mesh.members().map((each) => [each.identity.id, each.space?.highestReported ?? 0]))
    }
    if (this.#isLost(source) && now >= source.answeredAt + this.#parts.config.forgetAfterMs) giveUp(source)
  }

  /** Whether a peer with seeds may yet learn of further addresses, or be found by another peer. */
  #seeks(isAlone: boolean): boolean {
    return this.#parts.seeds.size > 0 && (isAlone || this.isLookingUp)
  }

  /** Whether none of its seeds has answered, and one may be about to start. Other newcomers do not end that wait. */
  #missesSeeds(now: number): boolean {
    if (now >= this.#firstCheckAt + patienceMs) return false
    const states = this.#ownAddresses().map((address) => this.#sources.get(address)?.state)
    return states.includes('failed') && states.every((state) => state === undefined || state === 'failed')
  }

  #finish(isAlone: boolean): void {
    this.#nextCheck = Infinity
    this.#sources.clear()
    // A peer that is alone remains a newcomer for the first ones that it meets.
    this.#mesh.isJoining = isAlone && this.#mesh.liveCount === 0
    this.#isComplete = true
    this.#announce()
  }

  #announce(): void {
    if (this.#hasJoined) return
    this.#hasJoined = true
    this.#isComplete ||= this.#parts.seeds.size === 0
    const mesh = this.#mesh
    for (const member of mesh.members()) if (member !== mesh.self) mesh.reunited(member.name, this.#stoppedMs)
    this.#parts.effects.notify({ kind: 'joined' })
  }

  // ---- whom to ask

  /** The addresses whose answer is needed, the most promising first. */
  #awaited(now: number): string[] {
    const sources = [...this.#sources]
    const unlisted = sources.filter(([, { state }]) => state === 'unlisted').map(([address]) => address)
    const whole = sources.filter(([, source]) => isWhole(source) && !this.#isLost(source)).map(([address]) => address)
    if (whole.length > 0) {
      // They must say whether they have received meanwhile what a lost source held.
      if (this.#hasLostSome()) return whole
      const holders = now < this.#answersUntil ? this.#otherHolders() : []
      // Where no shared entry is known, a silent peer does not hold up the newcomer for long.
      if (now >= this.#firstCompleteAt + othersMs) return this.#hasMetTables ? [...unlisted, ...holders] : unlisted
      // A seed that a complete peer knows holds what that holds.
      const isUnknown = (seed: string): boolean => this.#isOpen(seed) && this.#mesh.named(seed) === undefined
      return [...unlisted, ...holders, ...this.#parts.seeds.addresses().filter(isUnknown)]
    }
    // Without a complete source, any live peer may be one.
    const others = this.#liveNames()
    const hasAskedEnough = sources.filter(([, { peer }]) => peer !== undefined).length >= sourcesMax
    const addresses = new Set([...this.#sources.keys(), ...this.#ownAddresses(), ...others])
    const awaited = [...addresses].filter((address) => {
      const { state, peer = address, isPromising = false } = this.#sources.get(address) ?? {}
      const isLive = this.#mesh.named(peer)?.isLive === true
      // One that receives will be complete soon, even if this peer cannot reach its source.
      if (state === 'seeking' || state === 'receiving') return !this.#isGone(peer)
      if (!this.#isOpen(address)) return false
      return isLive ? isPromising || !hasAskedEnough : now < this.#answersUntil
    })
    // An older peer is more likely to be complete, and an unknown one may be of another cluster.
    const rank = (address: string): number =>
      this.#sources.get(address)?.isPromising === true ? -1 : (this.#mesh.named(address)?.identity.incarnation ?? 0)
    return awaited.sort((a, b) => rank(a) - rank(b))
  }

  /**
   * The live peers that have not said what their shared tables hold, up to `sourcesMax` answers in all. An entry may
   * have reached only one of them, and that one may be the next to be replaced.
   */
  #otherHolders(): string[] {
    const answers = [...this.#sources.values()].filter(({ peer }) => peer !== undefined).length
    const others = this.#mesh
      .members()
      .filter(
        ({ name, isLive, capabilities }) =>
          isLive && capabilities?.additions.has('tables') === true && this.#isOpen(name),
      )
    return others.slice(0, Math.max(0, sourcesMax - answers)).map(({ name }) => name)
  }

  #ask(awaited: readonly string[], now: number): void {
    const isStalled = this.#versionsLeft > 0 && now >= this.#progressAt + stalledMs
    const sources = [...this.#sources]
    const stalled = sources.filter(([, each]) => isStalled && each.missing.size > 0 && !this.#isLost(each))
    const hasWhole = sources.some(([, each]) => isWhole(each) && !this.#isLost(each))
    const isUnanswered = ({ askedAt, answeredAt, state }: Source): boolean => askedAt > answeredAt && state !== 'failed'
    let open = sources.filter(([, each]) => isUnanswered(each) && now < each.askedAt + idlePauseMs).length
    // A live peer that was joining may be complete by now, and can then speak for a lost source.
    const live = isStalled && !hasWhole && this.#hasLostSome() ? this.#liveNames().slice(0, sourcesMax) : []
    for (const address of [...stalled.map(([each]) => each), ...awaited, ...live]) {
      if (open >= questionsMax) return
      if (this.#isAskedByOthers(address)) continue
      const source = this.#sourceAt(address)
      const waitMs = isUnanswered(source) ? askAgainMsMax : source.pauseMs
      if (source.state === 'unlisted' || now < Math.max(source.askedAt, source.answeredAt) + waitMs) continue
      source.askedAt = now
      source.pauseMs = Math.min(askAgainMsMax, 2 * source.pauseMs)
      open++
      // Beside a complete source, a second one would send the same logs again.
      const withLogs = (source.peer === undefined && !hasWhole) || source.state === 'seeking'
      if (withLogs) this.#parts.requests.dial(source.peer ?? address, now)
      else this.#parts.requests.askForList(source.peer ?? address, now)
    }
  }

  /** Seeds are contacted anyway until they are members, and so are their addresses while this peer knows no other. */
  #isAskedByOthers(address: string): boolean {
    const { seeds, listedSeeds } = this.#parts
    if (this.#sources.get(address)?.peer !== undefined) return false
    if (seeds.has(address)) return !seeds.isJoined(this.#mesh, address) && !this.#sources.has(address)
    return listedSeeds.has(address) && this.#firstAnswerAt === Infinity && this.#mesh.liveCount === 0
  }

  #liveNames(): string[] {
    const { self } = this.#mesh
    return this.#mesh
      .members()
      .filter((member) => member.isLive && member !== self)
      .map(({ name }) => name)
  }

  #ownAddresses(): string[] {
    return [...this.#parts.seeds.addresses(), ...this.#parts.listedSeeds.addresses()]
  }

  /** Whether an address may still answer for the first time. */
  #isOpen(address: string): boolean {
    if (address === this.#mesh.self.name || this.#isGone(address)) return false
    return this.#sources.get(address)?.state === undefined
  }

  #isGone(name: string): boolean {
    return this.#mesh.named(name)?.isLive === false
  }

  #isLost({ state, peer }: Source): boolean {
    return state === 'failed' || (peer !== undefined && this.#isGone(peer))
  }

  /** Whether a source was lost before all that it holds had arrived. */
  #hasLostSome(): boolean {
    return [...this.#sources.values()].some((each) => (each.hasTables || each.missing.size > 0) && this.#isLost(each))
  }

  #consider(name: string, isPromising: boolean): void {
    if (name === this.#mesh.self.name || (this.#sources.size >= 4 * sourcesMax && !isPromising)) return
    this.#sourceAt(name).isPromising ||= isPromising
  }

  #sourceAt(address: string): Source {
    let source = this.#sources.get(address)
    if (source !== undefined) return source
    source = {
      state: undefined,
      peer: undefined,
      missing: new Map(),
      hasTables: false,
      isPromising: false,
      askedAt: -Infinity,
      answeredAt: -Infinity,
      pauseMs: askAgainMs,
    }
    this.#sources.set(address, source)
    return source
  }

  #countMissing(): number {
    let left = 0
    for (const { missing, hasTables } of this.#sources.values()) {
      if (hasTables) left++
      for (const [id, version] of missing) {
        const held = this.#mesh.withId(id)?.maxVersion ?? (this.#mesh.isPast(id) ? version : 0)
        if (held >= version) missing.delete(id)
        else left += version - held
      }
    }
    return left
  }
}

const complete: JoinProgress = { state: 'complete', sources: [] }

function giveUp(source: Source): void {
  source.missing.clear()
  source.hasTables = false
}

function isWhole({ state }: Source): boolean {
  return state === 'complete' || state === 'unlisted'
}
