import { inspect } from 'node:util'
import {
  Adapter, type BroadcastFlags, type BroadcastOptions, ClusterAdapter, type ClusterMessage, type ClusterResponse,
  MessageType, type Session,
} from 'socket.io-adapter'
import { afterLong, systemClock } from '../common/clock.js'
import type { AdapterHub, LocalServer } from './hub.js'
import { RecoveryChannel, recoveryType } from './recovery/channel.js'
import { Positions } from './recovery/positions.js'
import type { SocketsChange } from './recovery/recorder.js'
import { type ClosedSession, eventType, Recovery, type RecoveryOptions } from './recovery/recovery.js'

/** How long the base class waits for responses, unless the request says otherwise. */
const responseMs = 5_000

/** Stands for the response of a server that is gone, until the others have responded. */
const noResponse = Symbol('no response')

/** A request to the other servers of the cluster. */
interface AwaitedResponses {
  readonly type: MessageType
  /** The servers that were there at the request and still are. */
  readonly servers: Set<string>
  /** Those that have not responded. */
  readonly missing: Set<string>
}

interface Packet {
  readonly type: number
  readonly data: readonly unknown[]
  /** Of the acknowledgement that one client is to send. */
  readonly id?: number
}

/** A packet without acknowledgement, by far the most frequent message. All others are a type and its data. */
type Broadcast = [
  type: number, data: readonly unknown[], rooms: readonly string[], except: readonly string[], flags: BroadcastFlags,
  /** Only of packets that can be recovered. */
  number: number | undefined,
]

const socketsChanges = new Set([MessageType.SOCKETS_JOIN, MessageType.SOCKETS_LEAVE, MessageType.DISCONNECT_SOCKETS])

/** The part of a Socket.IO namespace that the adapter uses. */
export interface Namespace {
  readonly name: string
  readonly server: { readonly opts: RecoveryOptions }
}

/** A Socket.IO adapter for one namespace of one server. Messages to other servers go through the hub of the peer. */
export class TelepathineAdapter extends ClusterAdapter {
  readonly #hub: AdapterHub
  readonly #server: LocalServer
  /** By the ids of the requests. */
  readonly #awaited = new Map<string, AwaitedResponses>()
  /** Undefined without Socket.IO's connection state recovery. */
  readonly #recovery: Recovery | undefined
  readonly #positions: Positions
  readonly #channel: RecoveryChannel

  /** @param cluster name of the Socket.IO cluster */
  constructor(namespace: Namespace, hub: AdapterHub, cluster: string) {
    super(namespace)
    this.#hub = hub
    this.#server = {
      uid: this.uid,
      group: `${cluster}\0${namespace.name}`,
      receive: (from, content) => safely(() => this.#receive(from, content)),
      receiveResponse: (from, content) => safely(() => this.#receiveResponse(from, content)),
      lost: (uid) => this.#lost(uid),
      met: (uid) => this.#recovery && this.#channel.greet(uid),
      beforeStop: () => this.#recovery?.handOver(),
    }
    const recovers = Boolean(namespace.server.opts.connectionStateRecovery)
    this.#positions = new Positions(this.uid, hub.clock, recovers)
    this.#channel = new RecoveryChannel(hub, this.#server, this.#positions)
    if (recovers) this.#recovery = new Recovery(this, this.uid, hub.clock, this.#positions, this.#channel)
  }

  override init(): void {
    this.#hub.open(this.#server)
  }

  /** Resolves when the other servers have the packets and the sessions of this one. */
  override async close(): Promise<void> {
    const handover = this.#recovery?.close()
    if (handover !== undefined) await handover
    const others = this.#hub.others(this.#server)
    this.#hub.close(this.#server)
    for (const uid of others) this.#lost(uid)
    return this.#hub.delivered()
  }

  override serverCount(): Promise<number> {
    return Promise.resolve(1 + this.#hub.others(this.#server).length)
  }

  // Unlike in the base class, the following take effect at once, so that their order is kept for own clients too.

  override addSockets(opts: BroadcastOptions, rooms: string[]): Promise<void> {
    this.#publish(MessageType.SOCKETS_JOIN, opts, { rooms })
    return super.addSockets(localOnly(opts), rooms)
  }

  override delSockets(opts: BroadcastOptions, rooms: string[]): Promise<void> {
    this.#publish(MessageType.SOCKETS_LEAVE, opts, { rooms })
    return super.delSockets(localOnly(opts), rooms)
  }

  override disconnectSockets(opts: BroadcastOptions, close: boolean): Promise<void> {
    this.#publish(MessageType.DISCONNECT_SOCKETS, opts, { close })
    return super.disconnectSockets(localOnly(opts), close)
  }

  #publish(type: MessageType, opts: BroadcastOptions, rest: object): void {
    const { rooms, except = [], flags = {} } = opts
    const number = flags.local ? undefined : this.#positions.next
    const change = { opts: { rooms: [...rooms], except: [...except], flags }, ...rest, number }
    if (!flags.local) {
      this.#hub.publish(this.#server, [type, change])
      this.#positions.sent()
    }
    this.#recovery?.recorder.change(this.uid, type, change)
  }

  override broadcast(packet: Packet, opts: BroadcastOptions): Promise<void> {
    const { rooms, except = [], flags = {} } = opts
    const { type, data, id } = packet
    const number = isRecoverable(packet, flags) && !flags.local ? this.#positions.next : undefined
    // only a client of this server can acknowledge a packet with an id
    if (!flags.local && id === undefined) {
      const content: Broadcast = [type, data, [...rooms], [...except], flags, number]
      this.#hub.publish(this.#server, content, flags.volatile)
      if (number !== undefined) this.#positions.sent()
    }
    this.#toClients(this.uid, packet, opts, number)
    return Promise.resolve()
  }

  /** @param number of a packet that can be recovered */
  #toClients(uid: string, packet: Packet, opts: BroadcastOptions, number: number | undefined): void {
    if (this.#recovery === undefined || !isRecoverable(packet, opts.flags)) {
      return Adapter.prototype.broadcast.call(this, packet, opts)
    }
    const [data, audience] = this.#recovery.recorder.packet(uid, number, packet.data, opts)
    Adapter.prototype.broadcast.call(this, { ...packet, data }, audience)
  }

  override addAll(id: string, rooms: Set<string>): Promise<void> | void {
    this.#recovery?.joined(id)
    return super.addAll(id, rooms)
  }

  override delAll(id: string): void {
    this.#recovery?.removed(id)
    super.delAll(id)
  }

  override persistSession(session: ClosedSession): void {
    this.#recovery?.persist(session)
  }

  override async restoreSession(pid: string, offset: string): Promise<Session> {
    // Socket.IO takes any falsy value for a session that is not known
    return await this.#recovery?.restore(pid, offset) as Session
  }

  /** Returns the ids of the matching sockets at all servers. */
  override async sockets(rooms: Set<string>): Promise<Set<string>> {
    const sockets = await this.fetchSockets({ rooms, except: new Set(), flags: {} }) as { id: string }[]
    return new Set(sockets.map(({ id }) => id))
  }

  override async serverSideEmit(packet: unknown[]): Promise<unknown> {
    const acknowledge = packet.at(-1)
    if (typeof acknowledge === 'function') {
      packet[packet.length - 1] = (error: unknown, responses: unknown[]): unknown => {
        return acknowledge(error, responses.filter((response) => response !== noResponse))
      }
    }
    // Socket.IO does not wait for the result, so a rejection would end the process
    return super.serverSideEmit(packet).catch(warn)
  }

  protected override doPublish(message: ClusterMessage): Promise<string> {
    this.#await(message)
    this.#hub.publish(this.#server, [message.type, 'data' in message ? message.data : undefined])
    return Promise.resolve('')
  }

  protected override async doPublishResponse(to: string, { type, data }: ClusterResponse): Promise<void> {
    this.#hub.respond(this.#server, to, [type, data])
  }

  #receive(uid: string, content: unknown): void {
    if (!Array.isArray(content)) return
    if (content.length > 2) {
      const [type, data, rooms, except, flags, number] = content as Broadcast
      this.#toClients(uid, { type, data }, { rooms: new Set(rooms), except: new Set(except), flags }, number)
    } else if (typeof content[0] === 'number') {
      // the other type is 'closed', with which release 1.1.0 gives a session to all servers
      const [type, data] = content as [MessageType, object]
      if (socketsChanges.has(type)) this.#recovery?.recorder.change(uid, type, data as SocketsChange)
      this.onMessage({ uid, nsp: this.nsp.name, type, data } as ClusterMessage)
    }
  }

  // ---- responses

  #await(message: ClusterMessage): void {
    const { requestId, opts } = ('data' in message ? message.data : {}) as {
      requestId?: string, opts?: { flags: { timeout?: number } }
    }
    if (requestId === undefined) return
    const uids = this.#hub.others(this.#server)
    this.#awaited.set(requestId, { type: message.type, servers: new Set(uids), missing: new Set(uids) })
    afterLong(systemClock, opts?.flags.timeout || responseMs, () => this.#awaited.delete(requestId))
    // the base class has counted the servers a moment ago: since then some may have gone, and others come
    const request = (this['requests'] as Map<string, { expected: number }>).get(requestId)
    if (request === undefined) return
    request.expected = Math.max(1, uids.length)
    if (uids.length === 0) {
      this.onResponse(emptyResponse({ uid: this.uid, nsp: this.nsp.name }, message.type, requestId))
    }
  }

  #receiveResponse(uid: string, content: unknown): void {
    const [type, data] = content as [MessageType | typeof recoveryType, ClusterResponse['data']]
    if (type === recoveryType) return void this.#channel.receive(uid, data).catch(warn)
    const response = { uid, nsp: this.nsp.name, type, data } as ClusterResponse
    const awaited = this.#awaited.get(response.data.requestId)
    // a server that was taken for lost does not count any more
    if (awaited === undefined || !awaited.servers.has(response.uid)) return
    const isFirst = awaited.missing.delete(response.uid)
    if (isFirst || response.type === MessageType.BROADCAST_ACK) this.onResponse(response)
  }

  /** Lets requests end without a server that is gone. */
  #lost(uid: string): void {
    this.#channel.lost(uid)
    for (const [requestId, { type, servers, missing }] of this.#awaited) {
      servers.delete(uid)
      if (!missing.delete(uid)) continue
      safely(() => this.onResponse(emptyResponse({ uid, nsp: this.nsp.name }, type, requestId)))
    }
  }
}

function isRecoverable({ type, id }: Packet, flags: BroadcastFlags | undefined): boolean {
  return type === eventType && id === undefined && !flags?.volatile
}

function localOnly(opts: BroadcastOptions): BroadcastOptions {
  return { ...opts, flags: { ...opts.flags, local: true } }
}

/** An error in a handler of the user, or a malformed message, must not end the process or the connection. */
function safely(run: () => void): void {
  try {
    run()
  } catch (error) {
    warn(error)
  }
}

function warn(error: unknown): void {
  process.emitWarning(error instanceof Error ? error : inspect(error))
}

function emptyResponse(from: { uid: string, nsp: string }, type: MessageType, requestId: string): ClusterResponse {
  switch (type) {
    case MessageType.BROADCAST:
      return { ...from, type: MessageType.BROADCAST_CLIENT_COUNT, data: { requestId, clientCount: 0 } }
    case MessageType.FETCH_SOCKETS:
      return { ...from, type: MessageType.FETCH_SOCKETS_RESPONSE, data: { requestId, sockets: [] } }
    default:
      return { ...from, type: MessageType.SERVER_SIDE_EMIT_RESPONSE, data: { requestId, packet: noResponse } }
  }
}
