import type { Clock } from '../../common/time/clock.js'
import { recoveryTimeoutMs, type RecoveryChannel } from './channel.js'
import { SessionPacker, type SessionBatch, unpackSessions } from './session-batch.js'
import type { Position, SequenceTracker } from './positions.js'
import type { ClientSession } from './session.js'
import type { SessionTable } from './sessions.js'
import type { LookupResult } from './session-lookup.js'

/** A session that a server wants, with the offset of its client if that has returned. */
export type SessionClaim = readonly [pid: string, offset: string]

interface ClaimRequest {
  readonly claims: readonly SessionClaim[]
  /** The holder answers for the packets up to these, the claiming server for those behind the holder's. */
  readonly positions: readonly Position[]
}

/** A change while sessions are on their way. The list is linked, so an entry is freed with the last earlier fetch. */
interface PendingChange {
  readonly applyTo?: (session: ClientSession) => void
  next?: PendingChange
}

/** How long a holder waits for packets that another server already has. */
const catchUpTimeoutMs = recoveryTimeoutMs - 1_000
const pollIntervalMs = 5
/** How long a packet without a number may be under way to one server after it has reached another. */
const unnumberedWindowMs = 30_000

/** Moves sessions from one server to another, so that each packet is added to a session by exactly one of them. */
export class SessionTransfers {
  readonly #clock: Clock
  readonly #channel: RecoveryChannel
  readonly #positions: SequenceTracker
  readonly #sessions: SessionTable
  readonly #disconnect: (session: ClientSession) => void
  /** The private ids of the sessions that are on their way here. */
  readonly #incomingPids = new Set<string>()
  /** By holder: the claims that are about to be sent. */
  readonly #batches = new Map<string, { readonly claims: SessionClaim[]; readonly result: Promise<boolean> }>()
  #lastChange: PendingChange = {}
  #lastUnnumberedAt = -Infinity

  /** @param disconnect ends the socket of a session, which is away afterwards */
  constructor(
    clock: Clock,
    channel: RecoveryChannel,
    positions: SequenceTracker,
    sessions: SessionTable,
    disconnect: (session: ClientSession) => void,
  ) {
    this.#clock = clock
    this.#channel = channel
    this.#positions = positions
    this.#sessions = sessions
    this.#disconnect = disconnect
    channel.handlers.set('claim', (claims: ClaimRequest) => this.#grantClaims(claims))
  }

  get isFetching(): boolean {
    return this.#incomingPids.size > 0
  }

  isIncoming(pid: string): boolean {
    return this.#incomingPids.has(pid)
  }

  /** Keeps a change for the sessions that are on their way here. */
  recordChange(applyTo: (session: ClientSession) => void): void {
    if (this.isFetching) this.#lastChange = this.#lastChange.next = { applyTo }
  }

  /** A server of 1.1.0 without recovery has sent a packet. Two servers cannot agree which of them adds it. */
  recordUnnumbered(): void {
    this.#lastUnnumberedAt = this.#clock.now()
  }

  /**
   * Adds the sessions that their holder grants to the table. The callers of one survey share a request, so a packet
   * travels once for all their clients. Returns whether any session has arrived.
   */
  fetch(holder: string, wanted: readonly SessionClaim[], lookup: LookupResult): Promise<boolean> {
    let batch = this.#batches.get(holder)
    if (batch === undefined) {
      const claims: SessionClaim[] = []
      batch = { claims, result: Promise.resolve().then(() => this.#claim(holder, claims, lookup)) }
      this.#batches.set(holder, batch)
    }
    batch.claims.push(...wanted)
    return batch.result
  }

  async #claim(holder: string, wanted: readonly SessionClaim[], { silent }: LookupResult): Promise<boolean> {
    this.#batches.delete(holder)
    const claims = wanted.filter(([pid]) => !this.#incomingPids.has(pid))
    const first = this.#lastChange
    const askedAt = this.#clock.now()
    for (const [pid] of claims) this.#incomingPids.add(pid)
    const positions = [...this.#channel.positions, ...silent]
    const response = await this.#channel.request<SessionBatch>(holder, 'claim', {
      claims,
      positions,
    } satisfies ClaimRequest)
    for (const [pid] of claims) this.#incomingPids.delete(pid)
    if (response?.body === undefined || this.#hasRecentUnnumbered) return false
    for (const session of unpackSessions(response.body, askedAt)) {
      this.#sessions.add(session)
      for (let each = first.next; each !== undefined; each = each.next) {
        if (this.#sessions.bySid(session.sid) === session) each.applyTo?.(session)
      }
    }
    return response.body.sessions.length > 0
  }

  /** Waits until these sessions have the packets up to the positions. Ends those that do not get them in time. */
  async catchUp(pids: readonly string[], positions: readonly Position[]): Promise<void> {
    const start = this.#clock.now()
    for (;;) {
      const ahead = positions.filter(([uid, number]) => number > this.#positions.lastSequence(uid))
      const lacking = pids
        .flatMap((pid) => this.#sessions.byPid(pid) ?? [])
        .filter((session) => {
          return ahead.some(([uid, number, ageMs]) => session.mayNeedPackets(uid, number, start - ageMs))
        })
      if (lacking.length === 0) return
      if (this.#clock.now() - start > catchUpTimeoutMs)
        return lacking.forEach((session) => this.#sessions.delete(session))
      await new Promise<void>((resolve) => this.#clock.after(pollIntervalMs, resolve))
    }
  }

  /** Returns the session of a client that has returned, without the packets that it has; or ends the session. */
  reclaim([pid, offset]: SessionClaim): ClientSession | undefined {
    const session = this.#sessions.byPid(pid)
    if (session === undefined) return undefined
    // a client often notices the end of its connection long before the server does
    if (session.state === 'connected' && offset !== '') this.#disconnect(session)
    if (this.#sessions.bySid(session.sid) !== session || (offset === '' && session.state !== 'away')) return undefined
    if (session.state === 'away' && (offset === '' || session.acknowledge(offset))) return session
    this.#sessions.delete(session)
    return undefined
  }

  get #hasRecentUnnumbered(): boolean {
    return this.#clock.now() - this.#lastUnnumberedAt < unnumberedWindowMs
  }

  async #grantClaims({ claims, positions }: ClaimRequest): Promise<SessionBatch> {
    await this.catchUp(
      claims.map(([pid]) => pid),
      positions,
    )
    const senders = [...new Set([...this.#channel.positions, ...positions].map(([uid]) => uid))]
    const packer = new SessionPacker()
    for (const claim of claims) {
      if (packer.isFull) break
      const session = this.reclaim(claim)
      if (session === undefined) continue
      this.#sessions.delete(session)
      if (!this.#hasRecentUnnumbered) packer.add(session, this.#handledSequences(session, senders), this.#clock.now())
    }
    return packer.batch
  }

  /** Returns the number of the last packet from each sender that the session's next holder doesn't have to add. */
  #handledSequences(session: ClientSession, senders: readonly string[]): [uid: string, number: number][] {
    const handled = new Map(senders.map((uid) => [uid, this.#positions.lastSequence(uid)]))
    // After a fast deploy, the session can have packets from a sender that neither server has met. Without that entry,
    // they would look like a gap when a later holder learns of the sender.
    for (const [uid, number] of session.handledSequences ?? []) {
      if (number > this.#positions.lastSequence(uid)) handled.set(uid, number)
    }
    return [...handled]
  }
}
