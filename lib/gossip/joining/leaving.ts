import type { Member } from '../membership/member.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import type { Exchanges } from '../replication/exchanges.js'
import type { FormerMembers } from './former-members.js'
import type { Joining } from './joining.js'
import type { Seeds } from './seeds.js'
import type { JoinDeps } from './deps.js'

/** The initial retry delay for requests to a peer. It doubles up to `maxRetryDelayMs`. */
const initialRetryDelayMs = 20
const maxRetryDelayMs = 250
/**
 * If a peer doesn't respond to datagrams for this long, the receipt request is sent over TCP instead. A refused
 * connection then shows that the peer has stopped.
 */
const datagramTimeoutMs = 100
/** How long to wait for a peer that is missing only the leave message. */
const leaveAckTimeoutMs = 1_000
/** The maximum number of addresses to dial when looking for a peer to take over the last copy of the state. */
const maxSuccessorDials = 64

interface ReceiptRequest {
  firstAt: number
  dueAt: number
  retryDelayMs: number
  hasResponded: boolean
  hasOffered: boolean
  /** Whether the member has been live at any point since this peer started leaving. */
  wasLive: boolean
}

type Deps = Pick<JoinDeps, 'memberList' | 'requests' | 'tables'> &
  Readonly<{ exchanges: Exchanges; joining: Joining; seeds: Seeds; formerMembers: FormerMembers }>

/** The data that the peer had when it started leaving. */
interface LocalData {
  /** The version of the application's last write, or 0 if there is none. */
  readonly writtenVersion: number
  readonly hasTables: boolean
}

/**
 * Keeps a peer running after it has written its leave message, until all live peers have acknowledged its whole log or
 * a timeout expires. The leave message is the last entry, so a peer that has it also has every write. Each peer then
 * acknowledges the shared tables, which can contain entries that only the leaving peer has.
 *
 * The leaving peer stops waiting for a peer that is declared dead, provided that another peer has acknowledged the
 * writes and can pass them on. If the leaving peer has the last copy of the state, it dials its known addresses before
 * discarding that copy, in case a peer has just started at one of them.
 */
export class LeaveProtocol {
  readonly #deps: Deps
  readonly #localData: LocalData
  readonly #startedAt: number
  readonly #deadline: number
  /** The pending receipt request for each member that hasn't yet confirmed both the local log and the tables. */
  readonly #receiptRequests = new Map<Member, ReceiptRequest>()
  /**
   * Set when this peer has the last copy of the state, and dials known addresses to find a peer to take it over. Holds
   * the addresses that haven't responded or failed yet, and the deadline for a response.
   */
  #successorDials: { readonly addresses: Set<string>; readonly until: number } | undefined
  #nextCheck = -Infinity
  /** The peers that might be missing local writes. Undefined while this peer is still waiting for receipts. */
  #unconfirmedPeers: readonly string[] | undefined

  constructor(deps: Deps, localData: LocalData, now: number, until: number) {
    this.#deps = deps
    this.#localData = localData
    this.#startedAt = now
    this.#deadline = until
  }

  get until(): number {
    return this.#deadline
  }

  /** The names of the peers that might be missing local writes. Undefined while this peer must keep running. */
  get unconfirmed(): readonly string[] | undefined {
    return this.#unconfirmedPeers
  }

  /** Whether a live peer might not have received the leave message. */
  get isLeaveUnconfirmed(): boolean {
    return [...this.#receiptRequests.keys()].some(({ isLive }) => isLive)
  }

  get nextWake(): number {
    return this.#nextCheck
  }

  /** Called when an address is unreachable. */
  onDialFailed(address: string): void {
    this.#successorDials?.addresses.delete(address)
  }

  /**
   * Redials an address whose connection closed while this peer was looking for a peer to take over its state. The
   * request may have been lost, and only a new dial shows whether a peer is running there.
   */
  onConnectionClosed(address: string, now: number): void {
    if (this.#unconfirmedPeers === undefined && this.#successorDials?.addresses.has(address))
      this.#deps.requests.dial(address, now)
  }

  /** Called when a member sends a receipt for the local log. `address` is where the request was sent. */
  onReceipt(member: Member, address: string): void {
    this.#successorDials?.addresses.delete(member.name)
    this.#successorDials?.addresses.delete(address)
    const request = this.#receiptRequests.get(member)
    if (request !== undefined) request.hasResponded = true
  }

  /**
   * Schedules a check of whether leaving is finished. A response, a death or a new member may have changed which peers
   * must confirm the local log.
   */
  scheduleCheck(now: number): void {
    if (this.#unconfirmedPeers === undefined) this.#nextCheck = Math.min(this.#nextCheck, now)
  }

  tick(now: number): void {
    if (now < this.#nextCheck) return
    const { memberList } = this.#deps
    const { self } = memberList
    let hasSurvivingCopy = this.#localData.writtenVersion === 0 && !this.#localData.hasTables
    for (const member of memberList.members()) {
      if (member === self || !member.introduced) continue
      hasSurvivingCopy ||= member.isLive && !this.#isMissingWrites(member)
      if (member.isLive) this.#addReceiptRequest(member, now)
    }
    // If no peer is live, request receipts from the stopped members too, because a member that was declared dead may
    // still be running.
    if (!hasSurvivingCopy && memberList.liveCount === 0)
      for (const member of memberList.stopped) this.#addReceiptRequest(member, now)
    for (const member of this.#receiptRequests.keys())
      if (this.#isConfirmedOrStopped(member)) this.#receiptRequests.delete(member)
    const leaveAckDeadline = this.#startedAt + leaveAckTimeoutMs
    const lacking = [...this.#receiptRequests.keys()].filter(
      (each) => this.#isMissingWrites(each) && (each.isLive || !hasSurvivingCopy),
    )
    const isAwaited = lacking.some(
      (each) => this.#receiptRequests.get(each)?.wasLive === true || now < leaveAckDeadline,
    )
    const isSeeking = !hasSurvivingCopy && memberList.liveCount === 0 && this.#seekSuccessor(now)
    const awaitsLeaveAcks =
      (this.isLeaveUnconfirmed || this.#deps.exchanges.hasPendingJoiners) && now < leaveAckDeadline
    const awaitsHeir = this.#deps.tables.idHandoff?.isAwaitingAck(now) === true
    if (now >= this.#deadline || (!isAwaited && !isSeeking && !awaitsLeaveAcks && !awaitsHeir)) {
      this.#unconfirmedPeers = lacking.map(({ name }) => name)
      this.#nextCheck = Infinity
    } else
      this.#nextCheck = Math.min(
        this.#deadline,
        this.#sendRequests(now),
        now < leaveAckDeadline ? leaveAckDeadline : Infinity,
      )
  }

  /**
   * Looks for a peer to take over the last copy of the state, by dialing the seeds and former members once. Returns
   * whether one of them may still respond.
   */
  #seekSuccessor(now: number): boolean {
    const { seeds, formerMembers, requests, joining } = this.#deps
    if (this.#successorDials === undefined) {
      const addresses = new Set([...formerMembers.addresses(), ...seeds.addresses()].slice(0, maxSuccessorDials))
      this.#successorDials = { addresses, until: now + leaveAckTimeoutMs }
      for (const address of this.#successorDials.addresses) requests.dial(address, now)
    }
    return (this.#successorDials.addresses.size > 0 && now < this.#successorDials.until) || joining.awaitsSeeds(now)
  }

  #addReceiptRequest(member: Member, now: number): void {
    if (this.#isConfirmedOrStopped(member)) return
    const request = this.#receiptRequests.get(member) ?? {
      firstAt: Infinity,
      dueAt: now,
      retryDelayMs: initialRetryDelayMs,
      hasResponded: false,
      hasOffered: false,
      wasLive: false,
    }
    request.wasLive ||= member.isLive
    this.#receiptRequests.set(member, request)
  }

  #isMissingWrites(member: Member): boolean {
    return (
      member.replication.ackedVersion < this.#localData.writtenVersion ||
      this.#deps.tables.mayBeMissing(member, 'values')
    )
  }

  #hasWholeLog(member: Member): boolean {
    return member.replication.ackedVersion >= this.#deps.memberList.self.maxVersion
  }

  /** Whether a member has confirmed the whole local log and the tables, or has definitely stopped. */
  #isConfirmedOrStopped(member: Member): boolean {
    const { memberList } = this.#deps
    if (memberList.getByName(member.name) !== member) return true
    if (this.#hasWholeLog(member) && !this.#deps.tables.mayBeMissing(member, 'anything')) return true
    return !member.mayBeRunning
  }

  /** Sends the requests that are due, and returns when to send the next ones. */
  #sendRequests(now: number): number {
    let next = now + maxRetryDelayMs
    const isOpen = ({ firstAt, hasResponded }: ReceiptRequest): boolean => !hasResponded && firstAt <= now
    let open = [...this.#receiptRequests.values()].filter(
      (each) => isOpen(each) && now < each.firstAt + datagramTimeoutMs,
    ).length
    for (const [member, request] of this.#receiptRequests) {
      if (request.firstAt === Infinity && open++ >= thresholds.maxQueriedPeers) {
        thresholdHits.maxQueriedPeers++
        next = Math.min(next, now + initialRetryDelayMs)
        continue
      }
      const offers = this.#hasWholeLog(member)
      if (now >= request.dueAt || (offers && !request.hasOffered)) {
        const overConnection = !request.hasResponded && now >= request.firstAt + datagramTimeoutMs
        if (offers) this.#deps.tables.handOff(member, overConnection)
        // Keep requesting receipts while the member fetches the tables, because the receipts show that the member is
        // still running.
        if (!offers || request.hasOffered)
          this.#deps.requests.requestReceipt(member, overConnection ? 'stream' : 'datagram', now)
        request.hasOffered = offers
        request.firstAt = Math.min(request.firstAt, now)
        request.dueAt = now + request.retryDelayMs
        request.retryDelayMs = Math.min(maxRetryDelayMs, 2 * request.retryDelayMs)
        request.hasResponded = false
      }
      next = Math.min(next, request.dueAt)
    }
    return next
  }
}
