import { type Adapter, type BroadcastOptions, MessageType } from 'socket.io-adapter'
import type { Clock } from '../../common/time/clock.js'
import { partHeaderBytes } from '../frame.js'
import { decodeMessage, encodeMessage } from '../message.js'
import { fromPayload, type Payload, toPayload } from '../payload.js'
import { type PacketGap, type SequenceTracker, untrackedSequence } from './positions.js'
import { type Audience, type ClientSession, matchesAudience, type StoredPacket } from './session.js'
import type { SessionTable } from './sessions.js'
import type { SessionTransfers } from './transfers.js'

/** `socketsJoin`, `socketsLeave` or `disconnectSockets`, as it goes to other servers. */
export interface SocketsChange {
  readonly opts: { readonly rooms: readonly string[]; readonly except: readonly string[] }
  readonly rooms?: readonly string[]
  readonly number?: number | undefined
}

/** Characters of a server's uid that an offset has. */
const offsetUidLength = 10

export function isOffset(value: string): boolean {
  return /^[\da-f]{10}-[\da-z]{1,11}$/.test(value)
}

/** The name of the event, its arguments and the offset. */
export function toReplayArguments({ bytes, offset }: StoredPacket): unknown[] {
  // a copy, because decoded binary data may share the memory
  const [data, flags] = decodeMessage(Buffer.from(bytes))!
  return [...fromPayload({ data, flags } as Payload), offset]
}

/** Applies what happens in a namespace to its sessions: packets, changes of rooms, disconnections and gaps. */
export class SessionRecorder {
  readonly #adapter: Adapter
  readonly #uid: string
  readonly #clock: Clock
  readonly #positions: SequenceTracker
  readonly #sessions: SessionTable
  readonly #transfers: SessionTransfers
  /** Called when a gap has closed connections. */
  onClosed: (count: number) => void = () => undefined
  #offsetCounter = 0

  constructor(
    adapter: Adapter,
    uid: string,
    clock: Clock,
    positions: SequenceTracker,
    sessions: SessionTable,
    transfers: SessionTransfers,
  ) {
    this.#adapter = adapter
    this.#uid = uid
    this.#clock = clock
    this.#positions = positions
    this.#sessions = sessions
    this.#transfers = transfers
    positions.onGap = (gap) => this.#handleGap(gap)
  }

  /**
   * Adds an event to the sessions that it is for. Returns what goes to the connected sockets.
   *
   * @param number undefined for a local packet, and for one from a server of 1.1.0 without recovery
   */
  packet(
    uid: string,
    number: number | undefined,
    data: readonly unknown[],
    opts: BroadcastOptions,
  ): [data: readonly unknown[], opts: BroadcastOptions] {
    if (number !== undefined && number !== untrackedSequence) this.#trackSequence(uid, number, opts)
    else if (number === undefined && uid !== this.#uid) this.#transfers.recordUnnumbered()
    const offset = `${this.#uid.slice(0, offsetUidLength)}-${(++this.#offsetCounter).toString(36)}`
    const sessions = this.#sessions.findDisconnected(opts)
    for (const sid of this.#socketIdsIn(opts)) {
      const session = this.#sessions.bySid(sid)
      if (session?.state !== 'connected') continue
      if (!opts.except?.size || matchesAudience(opts, this.#adapter.sids.get(sid) ?? [])) sessions.push(session)
    }
    const isAwaited = this.#transfers.isFetching && number !== undefined && number !== untrackedSequence
    const packet = sessions.length > 0 || isAwaited ? this.#encodePacket(offset, data) : undefined
    const add = (session: ClientSession): void => {
      if (packet === undefined) this.#sessions.delete(session)
      else session.packets.push(packet)
    }
    const alreadyReceived: string[] = []
    for (const session of sessions) {
      // A session that has moved here already got an uncounted packet from its sender, and must not get it twice.
      if (number === untrackedSequence ? opts.rooms.has(session.sid) : session.hasHandled(uid, number))
        alreadyReceived.push(session.sid)
      else add(session)
    }
    if (isAwaited) {
      const audience = { rooms: new Set(opts.rooms), except: new Set(opts.except) }
      this.#transfers.recordChange(
        (session) => !session.hasHandled(uid, number) && session.isInAudience(audience) && add(session),
      )
    }
    const rest =
      alreadyReceived.length === 0 ? opts : { ...opts, except: new Set([...(opts.except ?? []), ...alreadyReceived]) }
    // a client takes the last argument for the offset
    return [[...data, offset], rest]
  }

  /** Treats the sessions without a socket as Socket.IO treats the sockets. */
  recordChange(uid: string, type: MessageType, { opts, rooms = [], number }: SocketsChange): void {
    const audience = { rooms: new Set(opts.rooms), except: new Set(opts.except) }
    if (number !== undefined) this.#trackSequence(uid, number, audience)
    const named = new Set(rooms)
    const apply = (session: ClientSession): void => {
      if (session.hasHandled(uid, number) || !session.isInAudience(audience)) return
      if (type === MessageType.DISCONNECT_SOCKETS) return this.#sessions.delete(session)
      const kept = [...session.rooms].filter((room) => !named.has(room))
      this.#sessions.update(session, { rooms: new Set(type === MessageType.SOCKETS_JOIN ? [...kept, ...named] : kept) })
    }
    this.#sessions.findDisconnected(audience).forEach(apply)
    this.#transfers.recordChange(apply)
  }

  /** The ids of the sockets in any of the rooms, or of all. */
  #socketIdsIn({ rooms }: Audience): Iterable<string> {
    if (rooms.size === 0) return this.#adapter.sids.keys()
    return new Set([...rooms].flatMap((room) => [...(this.#adapter.rooms.get(room) ?? [])]))
  }

  #trackSequence(uid: string, number: number, { rooms }: Audience): void {
    if (uid !== this.#uid) return this.#positions.recordArrival(uid, number)
    // `socket.emit` concerns no other server. A new server may greet clients before it has met the others.
    if (rooms.size !== 1 || !this.#adapter.sids.has([...rooms][0]!)) this.#positions.recordSendTime()
  }

  /** Returns undefined for a packet that cannot be encoded. */
  #encodePacket(offset: string, data: readonly unknown[]): StoredPacket | undefined {
    try {
      const payload = toPayload(data, {}, !this.#adapter.nsp.server.opts.parser)
      const bytes = encodeMessage([payload.data, payload.flags]).subarray(partHeaderBytes)
      return { offset, bytes, at: this.#clock.now() }
    } catch {
      return undefined
    }
  }

  #handleGap({ uid, number, at, isFirstContact }: PacketGap): void {
    let closed = 0
    const apply = (session: ClientSession): void => {
      if (!session.mayNeedPackets(uid, number, at)) return
      this.#sessions.delete(session)
      // Only a new connection shows a client that it has missed packets. A gap at the first contact with a sender
      // disconnects only recovered clients, which were promised all packets.
      const socket = this.#adapter.nsp.sockets.get(session.sid)
      if (socket === undefined || (isFirstContact && !socket.recovered)) return
      closed++
      socket.conn.close()
    }
    this.#sessions.all().forEach(apply)
    if (closed > 0) this.onClosed(closed)
    this.#transfers.recordChange(apply)
  }
}
