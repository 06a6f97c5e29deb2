import type { AdapterHub, LocalServer } from '../hub.js'
import type { MessageImportance } from '../remote-peer.js'
import type { SenderPosition, SequenceTracker } from './positions.js'

/** Sent in place of a Socket.IO response type to mark a recovery message. Servers on 1.1.0 ignore it. */
export const recoveryMessageType = 'recovery'

/** How long a server waits for another server's response. */
export const recoveryTimeoutMs = 5_000

/** A server is assumed to have discovered the others this long after it has opened and its peer has started. */
const joinWindowMs = 2_000

/** Included in every recovery message. It arrives after all packets that its sender has sent so far. */
interface ServerStatus {
  readonly own: SenderPosition
  /** The live servers that respond to recovery messages. */
  readonly servers: readonly string[]
  /** The positions of other recent senders: servers that are gone, are on 1.1.0, or have only just been discovered. */
  readonly silent: readonly SenderPosition[]
}

interface RecoveryMessage {
  readonly id: number
  /** Omitted in a response. */
  readonly method?: string
  readonly body: unknown
  readonly status: ServerStatus
}

export interface RecoveryResponse<Body> {
  readonly body: Body | undefined
  readonly status: ServerStatus
}

/**
 * Carries connection state recovery requests between the servers in a group. A server with recovery disabled responds
 * too, because its status reveals whether any of its packets are missing.
 */
export class RecoveryChannel {
  /** Request handlers, keyed by method. A handler's result becomes the response body. */
  readonly handlers = new Map<string, (body: never, from: string) => unknown>()
  /** How long the position of a departed sender remains relevant. 0 if recovery is disabled. */
  windowMs = 0
  readonly #hub: AdapterHub
  readonly #server: LocalServer
  readonly #sequences: SequenceTracker
  readonly #openedAt: number
  /** Servers that have sent a status. A failed server is kept, because it may return. */
  readonly #respondingServers = new Set<string>()
  readonly #pendingRequests = new Map<
    number,
    { readonly to: string; end(response?: RecoveryResponse<unknown>): void }
  >()
  /** The highest sequence number that other servers have recently reported for each sender. */
  readonly #expectedSequences = new Map<string, number>()
  #lastRequestId = 0

  constructor(hub: AdapterHub, server: LocalServer, positions: SequenceTracker) {
    this.#hub = hub
    this.#server = server
    this.#sequences = positions
    this.#openedAt = hub.clock.now()
  }

  /** The live servers that respond to recovery messages, in the order in which they were discovered. */
  get servers(): string[] {
    const live = new Set(this.#hub.otherLiveServers(this.#server))
    return [...this.#respondingServers].filter((uid) => live.has(uid))
  }

  /** Whether no other server responds, and no peer has joined recently that may be about to add one. */
  get isAlone(): boolean {
    return this.servers.length === 0 && !this.#hub.hasRecentJoiner
  }

  /** Whether this server may not have discovered the others yet. */
  get isJoining(): boolean {
    return this.#hub.clock.now() - Math.max(this.#openedAt, this.#hub.startedAt) < joinWindowMs
  }

  /** Whether the peer has stopped while other servers keep running, so that their packets no longer arrive. */
  get hasLeft(): boolean {
    return this.#hub.hasLeft(this.#server)
  }

  /** The positions of this server, the other live servers, and recent senders. */
  get positions(): SenderPosition[] {
    const live = new Set(this.#hub.otherLiveServers(this.#server))
    return [this.#sequences.own, ...this.#sequences.others(([uid, , ageMs]) => live.has(uid) || ageMs < this.windowMs)]
  }

  /** Sends this server's status to another server, which responds with its own. */
  exchangeStatus(uid: string): void {
    this.#send(uid, { id: 0, method: 'greet', body: undefined })
  }

  /** Sends a request. Resolves to undefined if the server is lost or the request times out. */
  request<Body>(to: string, method: string, body: unknown): Promise<RecoveryResponse<Body> | undefined> {
    const id = ++this.#lastRequestId
    return new Promise((resolve) => {
      const end = (response?: RecoveryResponse<unknown>): void => {
        cancel()
        this.#pendingRequests.delete(id)
        resolve(response as RecoveryResponse<Body> | undefined)
      }
      const cancel = this.#hub.clock.after(recoveryTimeoutMs, end)
      this.#pendingRequests.set(id, { to, end })
      this.#send(to, { id, method, body })
    })
  }

  async receive(from: string, message: unknown): Promise<void> {
    const { id, method, body, status } = message as RecoveryMessage
    this.#applyStatus(from, status)
    if (method === undefined) return this.#pendingRequests.get(id)?.end({ body, status })
    // Only the response to a claim carries packets.
    const importance = method === 'claim' ? 'packet' : 'optional'
    this.#send(from, { id, body: await this.handlers.get(method)?.(body as never, from) }, importance)
  }

  handleServerLost(uid: string): void {
    for (const { to, end } of this.#pendingRequests.values()) if (to === uid) end()
    if (this.windowMs === 0 || this.#sequences.lastSequence(uid) === 0) return
    // The lost server's last packets may have reached only some servers, so compare positions. Wait a microtask,
    // because the hub lists the server again immediately if its stream merely restarted.
    queueMicrotask(() => {
      const { servers } = this
      if (!servers.includes(uid)) for (const other of servers) this.exchangeStatus(other)
    })
  }

  #applyStatus(from: string, { own, silent }: ServerStatus): void {
    if (!this.#respondingServers.has(from)) {
      const listed = new Set(this.#hub.knownServers(this.#server))
      for (const uid of this.#respondingServers) if (!listed.has(uid)) this.#respondingServers.delete(uid)
      this.#respondingServers.add(from)
    }
    // Sequence numbers aren't tracked if recovery is disabled.
    if (this.windowMs === 0) return
    this.#sequences.advanceTo(own)
    for (const position of silent)
      if (position[1] > this.#sequences.lastSequence(position[0])) this.#expectPackets(position)
  }

  /**
   * Handles a report that another server has packets that this one lacks. They may still be in flight, even from an
   * unknown sender, so wait before treating them as a gap.
   */
  #expectPackets([uid, number, ageMs]: SenderPosition): void {
    if (number <= (this.#expectedSequences.get(uid) ?? 0)) return
    const { clock } = this.#hub
    const sentAt = clock.now() - ageMs
    this.#expectedSequences.set(uid, number)
    clock.after(recoveryTimeoutMs, () => {
      if (this.#expectedSequences.get(uid) === number) this.#expectedSequences.delete(uid)
      if (!this.#hub.otherLiveServers(this.#server).includes(uid))
        this.#sequences.advanceTo([uid, number, clock.now() - sentAt])
    })
  }

  #send(to: string, message: Omit<RecoveryMessage, 'status'>, importance: MessageImportance = 'optional'): void {
    const { servers } = this
    const silent = this.#sequences.others(([uid, , ageMs]) => ageMs < this.windowMs && !servers.includes(uid))
    const status: ServerStatus = { own: this.#sequences.own, servers, silent }
    this.#hub.respond(this.#server, to, [recoveryMessageType, { ...message, status }], importance)
  }
}
