import type { Member } from '../membership/member.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import type { Exchanges } from '../spread/exchanges.js'
import type { FormerMembers } from './former-members.js'
import type { Joining } from './joining.js'
import type { Seeds } from './seeds.js'
import type { JoinDeps } from './deps.js'

/** The initial retry delay for requests to a peer. It doubles up to `askAgainMsMax`. */
const askAgainMs = 20
const askAgainMsMax = 250
/** A peer that is silent for this long is asked over a connection, because a refused dial shows that it has stopped. */
const silentMs = 100
/** How long to wait for a peer that lacks only the leave message. */
const leaveMs = 1_000
/** The maximum number of addresses to dial when looking for a peer to take over the last copy of the state. */
const triedMax = 64

interface Question {
  firstAt: number
  dueAt: number
  pauseMs: number
  hasAnswered: boolean
  hasOffered: boolean
  /** Whether the member has been live at any point since this peer started leaving. */
  wasLive: boolean
}

type Deps = Pick<JoinDeps, 'memberList' | 'requests' | 'tables'> &
  Readonly<{ exchanges: Exchanges; joining: Joining; seeds: Seeds; former: FormerMembers }>

/** The data that the peer had when it started leaving. */
interface Holdings {
  /** The version of the application's last write, or 0 if there is none. */
  readonly writtenVersion: number
  readonly hasTables: boolean
}

/**
 * Keeps a peer running after its leave message, until all live peers have confirmed its whole log. The message is the
 * last entry, so a peer that has it also has every write. Each peer then confirms the shared tables, which may contain
 * entries that only the leaving peer has.
 *
 * It doesn't wait for a peer that goes silent, provided that another peer has confirmed the log and can pass it on.
 * Before discarding the last copy of the state, it dials its known addresses in case a peer has just started there.
 */
export class Leaving {
  readonly #deps: Deps
  readonly #holdings: Holdings
  readonly #since: number
  readonly #until: number
  /** The members that have not confirmed everything. */
  readonly #questions = new Map<Member, Question>()
  /** The addresses that were dialed to hand off the last copy and are still pending, and their response deadline. */
  #tried: { readonly addresses: Set<string>; readonly until: number } | undefined
  #nextCheck = -Infinity
  /** The peers that may lack writes; undefined while this peer waits. */
  #unconfirmed: readonly string[] | undefined

  constructor(deps: Deps, holdings: Holdings, now: number, until: number) {
    this.#deps = deps
    this.#holdings = holdings
    this.#since = now
    this.#until = until
  }

  get until(): number {
    return this.#until
  }

  /** The names of the peers that may lack writes of this peer. Undefined while this peer must keep running. */
  get unconfirmed(): readonly string[] | undefined {
    return this.#unconfirmed
  }

  /** Whether a live peer may lack the leave message. */
  get isUnheard(): boolean {
    return [...this.#questions.keys()].some(({ isLive }) => isLive)
  }

  get nextWake(): number {
    return this.#nextCheck
  }

  /** Called when an address is unreachable. */
  failed(address: string): void {
    this.#tried?.addresses.delete(address)
  }

  /** Redials when a connection closes: the request may be lost, and only a new dial shows whether a peer is there. */
  closed(address: string, now: number): void {
    if (this.#unconfirmed === undefined && this.#tried?.addresses.has(address)) this.#deps.requests.dial(address, now)
  }

  /** Called when a member sends a receipt for the local log. `address` is where the request was sent. */
  answered(member: Member, address: string): void {
    this.#tried?.addresses.delete(member.name)
    this.#tried?.addresses.delete(address)
    const question = this.#questions.get(member)
    if (question !== undefined) question.hasAnswered = true
  }

  /** Schedules a check, because a response, a death or a new member may have changed which peers must confirm. */
  changed(now: number): void {
    if (this.#unconfirmed === undefined) this.#nextCheck = Math.min(this.#nextCheck, now)
  }

  tick(now: number): void {
    if (now < this.#nextCheck) return
    const { memberList } = this.#deps
    const { self } = memberList
    let isKept = this.#holdings.writtenVersion === 0 && !this.#holdings.hasTables
    for (const member of memberList.members()) {
      if (member === self || !member.introduced) continue
      isKept ||= member.isLive && !this.#lacksWrites(member)
      if (member.isLive) this.#add(member, now)
    }
    // With no live peers, ask the stopped members too, because one that was declared dead may still be running.
    if (!isKept && memberList.liveCount === 0) for (const member of memberList.stopped) this.#add(member, now)
    for (const member of this.#questions.keys()) if (this.#isSettled(member)) this.#questions.delete(member)
    const politeUntil = this.#since + leaveMs
    const lacking = [...this.#questions.keys()].filter((each) => this.#lacksWrites(each) && (each.isLive || !isKept))
    const isAwaited = lacking.some((each) => this.#questions.get(each)?.wasLive === true || now < politeUntil)
    const isSeeking = !isKept && memberList.liveCount === 0 && this.#seeksSuccessor(now)
    const isPolite = (this.isUnheard || this.#deps.exchanges.awaitsStrangers) && now < politeUntil
    const awaitsHeir = this.#deps.tables.idHandoff?.awaitsHeir(now) === true
    if (now >= this.#until || (!isAwaited && !isSeeking && !isPolite && !awaitsHeir)) {
      this.#unconfirmed = lacking.map(({ name }) => name)
      this.#nextCheck = Infinity
    } else this.#nextCheck = Math.min(this.#until, this.#ask(now), now < politeUntil ? politeUntil : Infinity)
  }

  /** Dials the known addresses once. Returns whether a peer may still respond. */
  #seeksSuccessor(now: number): boolean {
    const { seeds, former, requests, joining } = this.#deps
    if (this.#tried === undefined) {
      const addresses = new Set([...former.addresses(), ...seeds.addresses()].slice(0, triedMax))
      this.#tried = { addresses, until: now + leaveMs }
      for (const address of this.#tried.addresses) requests.dial(address, now)
    }
    return (this.#tried.addresses.size > 0 && now < this.#tried.until) || joining.awaitsSeeds(now)
  }

  #add(member: Member, now: number): void {
    if (this.#isSettled(member)) return
    const question = this.#questions.get(member) ?? {
      firstAt: Infinity,
      dueAt: now,
      pauseMs: askAgainMs,
      hasAnswered: false,
      hasOffered: false,
      wasLive: false,
    }
    question.wasLive ||= member.isLive
    this.#questions.set(member, question)
  }

  #lacksWrites(member: Member): boolean {
    return (
      member.replication.ackedVersion < this.#holdings.writtenVersion || this.#deps.tables.mayLack(member, 'values')
    )
  }

  #holdsLog(member: Member): boolean {
    return member.replication.ackedVersion >= this.#deps.memberList.self.maxVersion
  }

  /** Whether a member has confirmed everything, or has definitely stopped. */
  #isSettled(member: Member): boolean {
    const { memberList } = this.#deps
    if (memberList.named(member.name) !== member) return true
    if (this.#holdsLog(member) && !this.#deps.tables.mayLack(member, 'anything')) return true
    return member.state === 'left' || (member.state === 'dead' && member.liveness.wasRefused)
  }

  /** Sends the requests that are due, and returns when to send the next ones. */
  #ask(now: number): number {
    let next = now + askAgainMsMax
    const isOpen = ({ firstAt, hasAnswered }: Question): boolean => !hasAnswered && firstAt <= now
    let open = [...this.#questions.values()].filter((each) => isOpen(each) && now < each.firstAt + silentMs).length
    for (const [member, question] of this.#questions) {
      if (question.firstAt === Infinity && open++ >= thresholds.askedMax) {
        crossings.askedMax++
        next = Math.min(next, now + askAgainMs)
        continue
      }
      const offers = this.#holdsLog(member)
      if (now >= question.dueAt || (offers && !question.hasOffered)) {
        const overConnection = !question.hasAnswered && now >= question.firstAt + silentMs
        if (offers) this.#deps.tables.handOver(member, overConnection)
        // A receipt also shows that the member is still running while it fetches the tables.
        if (!offers || question.hasOffered)
          this.#deps.requests.askForReceipt(member, overConnection ? 'stream' : 'datagram', now)
        question.hasOffered = offers
        question.firstAt = Math.min(question.firstAt, now)
        question.dueAt = now + question.pauseMs
        question.pauseMs = Math.min(askAgainMsMax, 2 * question.pauseMs)
        question.hasAnswered = false
      }
      next = Math.min(next, question.dueAt)
    }
    return next
  }
}
