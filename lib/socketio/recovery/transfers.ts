import type { Clock } from '../../common/time/clock.js'
import { answerMs, type RecoveryChannel } from './channel.js'
import { Packer, type Parcel, unpack } from './parcel.js'
import type { Position, Positions } from './positions.js'
import type { ClientSession } from './session.js'
import type { SessionTable } from './sessions.js'
import type { Survey } from './surveyor.js'

/** A session that a server wants, with the offset of its client if that has returned. */
export type Claim = readonly [pid: string, offset: string]

interface Claims {
  readonly claims: readonly Claim[]
  /** The holder answers for the packets up to these, the claiming server for those behind the holder's. */
  readonly positions: readonly Position[]
}

/** A change while sessions are on their way. The list is linked, so an entry is freed with the last earlier fetch. */
interface Happening {
  readonly applyTo?: (session: ClientSession) => void
  next?: Happening
}

/** How long a holder waits for packets that another server already has. */
const catchUpMs = answerMs - 1_000
const pollMs = 5
/** How long a packet without a number may be under way to one server after it has reached another. */
const unnumberedMs = 30_000

/** Moves sessions from one server to another, so that each packet is added to a session by exactly one of them. */
export class Transfers {
  readonly #clock: Clock
  readonly #channel: RecoveryChannel
  readonly #positions: Positions
  readonly #sessions: SessionTable
  readonly #disconnect: (session: ClientSession) => void
  /** The private ids of the sessions that are on their way here. */
  readonly #awaited = new Set<string>()
  /** By holder: the claims that are about to be sent. */
  readonly #batches = new Map<string, { readonly claims: Claim[]; readonly result: Promise<boolean> }>()
  #latest: Happening = {}
  #unnumberedAt = -Infinity

  /** @param disconnect ends the socket of a session, which is away afterwards */
  constructor(
    clock: Clock,
    channel: RecoveryChannel,
    positions: Positions,
    sessions: SessionTable,
    disconnect: (session: ClientSession) => void,
  ) {
    this.#clock = clock
    this.#channel = channel
    this.#positions = positions
    this.#sessions = sessions
    this.#disconnect = disconnect
    channel.handlers.set('claim', (claims: Claims) => this.#grant(claims))
  }

  get isFetching(): boolean {
    return this.#awaited.size > 0
  }

  awaits(pid: string): boolean {
    return this.#awaited.has(pid)
  }

  /** Keeps a change for the sessions that are on their way here. */
  note(applyTo: (session: ClientSession) => void): void {
    if (this.isFetching) this.#latest = this.#latest.next = { applyTo }
  }

  /** A server of 1.1.0 without recovery has sent a packet. Two servers cannot agree which of them adds it. */
  noteUnnumbered(): void {
    this.#unnumberedAt = this.#clock.now()
  }

  /**
   * Adds the sessions that their holder grants to the table. The callers of one survey share a request, so a packet
   * travels once for all their clients. Returns whether any session has arrived.
   */
  fetch(holder: string, wanted: readonly Claim[], survey: Survey): Promise<boolean> {
    let batch = this.#batches.get(holder)
    if (batch === undefined) {
      const claims: Claim[] = []
      batch = { claims, result: Promise.resolve().then(() => this.#claim(holder, claims, survey)) }
      this.#batches.set(holder, batch)
    }
    batch.claims.push(...wanted)
    return batch.result
  }

  async #claim(holder: string, wanted: readonly Claim[], { silent }: Survey): Promise<boolean> {
    this.#batches.delete(holder)
    const claims = wanted.filter(([pid]) => !this.#awaited.has(pid))
    const first = this.#latest
    const askedAt = this.#clock.now()
    for (const [pid] of claims) this.#awaited.add(pid)
    const positions = [...this.#channel.positions, ...silent]
    const answer = await this.#channel.request<Parcel>(holder, 'claim', { claims, positions } satisfies Claims)
    for (const [pid] of claims) this.#awaited.delete(pid)
    if (answer?.body === undefined || this.#isInDoubt) return false
    for (const session of unpack(answer.body, askedAt)) {
      this.#sessions.add(session)
      for (let each = first.next; each !== undefined; each = each.next) {
        if (this.#sessions.bySid(session.sid) === session) each.applyTo?.(session)
      }
    }
    return answer.body.sessions.length > 0
  }

  /** Waits until these sessions have the packets up to the positions. Ends those that do not get them in time. */
  async catchUp(pids: readonly string[], positions: readonly Position[]): Promise<void> {
    const start = this.#clock.now()
    for (;;) {
      const ahead = positions.filter(([uid, number]) => number > this.#positions.numberOf(uid))
      const lacking = pids
        .flatMap((pid) => this.#sessions.byPid(pid) ?? [])
        .filter((session) => {
          return ahead.some(([uid, number, ageMs]) => session.needs(uid, number, start - ageMs))
        })
      if (lacking.length === 0) return
      if (this.#clock.now() - start > catchUpMs) return lacking.forEach((session) => this.#sessions.delete(session))
      await new Promise<void>((resolve) => this.#clock.after(pollMs, resolve))
    }
  }

  /** Returns the session of a client that has returned, without the packets that it has; or ends the session. */
  reclaim([pid, offset]: Claim): ClientSession | undefined {
    const session = this.#sessions.byPid(pid)
    if (session === undefined) return undefined
    // a client often notices the end of its connection long before the server does
    if (session.state === 'connected' && offset !== '') this.#disconnect(session)
    if (this.#sessions.bySid(session.sid) !== session || (offset === '' && session.state !== 'away')) return undefined
    if (session.state === 'away' && (offset === '' || session.confirm(offset))) return session
    this.#sessions.delete(session)
    return undefined
  }

  get #isInDoubt(): boolean {
    return this.#clock.now() - this.#unnumberedAt < unnumberedMs
  }

  async #grant({ claims, positions }: Claims): Promise<Parcel> {
    await this.catchUp(
      claims.map(([pid]) => pid),
      positions,
    )
    const senders = [...new Set([...this.#channel.positions, ...positions].map(([uid]) => uid))]
    const packer = new Packer()
    for (const claim of claims) {
      if (packer.isFull) break
      const session = this.reclaim(claim)
      if (session === undefined) continue
      this.#sessions.delete(session)
      if (!this.#isInDoubt) packer.add(session, this.#handled(session, senders), this.#clock.now())
    }
    return packer.parcel
  }

  /** Returns the number of the last packet from each sender that the session's next holder doesn't have to add. */
  #handled(session: ClientSession, senders: readonly string[]): [uid: string, number: number][] {
    const handled = new Map(senders.map((uid) => [uid, this.#positions.numberOf(uid)]))
    // After a fast deploy, the session can have packets from a sender that neither server has met. Without that entry,
    // they would look like a gap when a later holder learns of the sender.
    for (const [uid, number] of session.handled ?? []) {
      if (number > this.#positions.numberOf(uid)) handled.set(uid, number)
    }
    return [...handled]
  }
}
