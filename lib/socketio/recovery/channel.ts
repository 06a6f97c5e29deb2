import type { AdapterHub, LocalServer } from '../hub.js'
import type { Importance } from '../remote-peer.js'
import type { Position, Positions } from './positions.js'

/** Instead of the type of a response: a message of this file. Servers of 1.1.0 ignore it. */
export const recoveryType = 'recovery'

/** How long a server waits for the answer of another. */
export const answerMs = 5_000

/** A server has met the others this long after it has opened and its peer has started. */
const joinMs = 2_000

/** Each message carries it, behind all packets that its sender has sent so far. */
interface Status {
  readonly own: Position
  /** The live servers that answer. */
  readonly servers: readonly string[]
  /** The other recent senders: those that are gone, those of 1.1.0, and those that were just met. */
  readonly silent: readonly Position[]
}

interface Message {
  readonly id: number
  /** Missing in an answer. */
  readonly method?: string
  readonly body: unknown
  readonly status: Status
}

export interface Answer<Body> {
  readonly body: Body | undefined
  readonly status: Status
}

/**
 * Requests between the servers of a group, for connection state recovery. A server without recovery answers too, since
 * its status shows whether packets of it are missing.
 */
export class RecoveryChannel {
  /** By method. The result is the body of the answer. */
  readonly handlers = new Map<string, (body: never, from: string) => unknown>()
  /** How long the position of a sender that is gone matters. */
  windowMs = 0
  readonly #hub: AdapterHub
  readonly #server: LocalServer
  readonly #positions: Positions
  readonly #openedAt: number
  /** Servers that have sent a status. A failed one stays, since it may return. */
  readonly #answering = new Set<string>()
  readonly #pending = new Map<number, { readonly to: string; end(answer?: Answer<unknown>): void }>()
  /** The highest numbers that other servers have reported lately, by sender. */
  readonly #expected = new Map<string, number>()
  #id = 0

  constructor(hub: AdapterHub, server: LocalServer, positions: Positions) {
    this.#hub = hub
    this.#server = server
    this.#positions = positions
    this.#openedAt = hub.clock.now()
  }

  /** The live servers that answer, in the order in which they were met. */
  get servers(): string[] {
    const live = new Set(this.#hub.others(this.#server))
    return [...this.#answering].filter((uid) => live.has(uid))
  }

  /** Whether no other server answers, and no new peer may be about to bring one. */
  get staysAlone(): boolean {
    return this.servers.length === 0 && !this.#hub.hasNewcomer
  }

  /** Whether this server may not have met the others yet. */
  get isJoining(): boolean {
    return this.#hub.clock.now() - Math.max(this.#openedAt, this.#hub.startedAt) < joinMs
  }

  /** Whether the peer has stopped while other servers run on. Their packets no longer arrive. */
  get hasLeft(): boolean {
    return this.#hub.hasLeft(this.#server)
  }

  /** The positions of this server, of the live ones and of recent senders. */
  get positions(): Position[] {
    const live = new Set(this.#hub.others(this.#server))
    return [this.#positions.own, ...this.#positions.others(([uid, , ageMs]) => live.has(uid) || ageMs < this.windowMs)]
  }

  /** Exchanges the status with a server. */
  greet(uid: string): void {
    this.#send(uid, { id: 0, method: 'greet', body: undefined })
  }

  /** Resolves with undefined if the server is lost or takes too long. */
  request<Body>(to: string, method: string, body: unknown): Promise<Answer<Body> | undefined> {
    const id = ++this.#id
    return new Promise((resolve) => {
      const end = (answer?: Answer<unknown>): void => {
        cancel()
        this.#pending.delete(id)
        resolve(answer as Answer<Body> | undefined)
      }
      const cancel = this.#hub.clock.after(answerMs, end)
      this.#pending.set(id, { to, end })
      this.#send(to, { id, method, body })
    })
  }

  async receive(from: string, message: unknown): Promise<void> {
    const { id, method, body, status } = message as Message
    this.#learn(from, status)
    if (method === undefined) return this.#pending.get(id)?.end({ body, status })
    // Only the response to a claim carries packets.
    const importance = method === 'claim' ? 'packet' : 'optional'
    this.#send(from, { id, body: await this.handlers.get(method)?.(body as never, from) }, importance)
  }

  lost(uid: string): void {
    for (const { to, end } of this.#pending.values()) if (to === uid) end()
    if (this.windowMs === 0 || this.#positions.numberOf(uid) === 0) return
    // Its last packets may have reached only some servers. The hub lists it again at once if it only began anew.
    queueMicrotask(() => {
      const { servers } = this
      if (!servers.includes(uid)) for (const other of servers) this.greet(other)
    })
  }

  #learn(from: string, { own, silent }: Status): void {
    if (!this.#answering.has(from)) {
      const listed = new Set(this.#hub.listed(this.#server))
      for (const uid of this.#answering) if (!listed.has(uid)) this.#answering.delete(uid)
      this.#answering.add(from)
    }
    // without recovery, the numbers of packets are not followed
    if (this.windowMs === 0) return
    this.#positions.settle(own)
    for (const position of silent) if (position[1] > this.#positions.numberOf(position[0])) this.#expect(position)
  }

  /** Another server has packets that this one lacks. They may be under way, even from a sender that is unknown here. */
  #expect([uid, number, ageMs]: Position): void {
    if (number <= (this.#expected.get(uid) ?? 0)) return
    const { clock } = this.#hub
    const sentAt = clock.now() - ageMs
    this.#expected.set(uid, number)
    clock.after(answerMs, () => {
      if (this.#expected.get(uid) === number) this.#expected.delete(uid)
      if (!this.#hub.others(this.#server).includes(uid)) this.#positions.settle([uid, number, clock.now() - sentAt])
    })
  }

  #send(to: string, message: Omit<Message, 'status'>, importance: Importance = 'optional'): void {
    const { servers } = this
    const silent = this.#positions.others(([uid, , ageMs]) => ageMs < this.windowMs && !servers.includes(uid))
    const status: Status = { own: this.#positions.own, servers, silent }
    this.#hub.respond(this.#server, to, [recoveryType, { ...message, status }], importance)
  }
}
