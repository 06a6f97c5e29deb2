import { type Adapter, type BroadcastOptions, MessageType } from 'socket.io-adapter'
import type { Clock } from '../../common/time/clock.js'
import { partHeadBytes } from '../frame.js'
import { decodeMessage, encodeMessage } from '../message.js'
import { dataOf, type Payload, toPayload } from '../payload.js'
import { type Gap, type Positions, uncounted } from './positions.js'
import { type Audience, type ClientSession, isFor, type StoredPacket } from './session.js'
import type { SessionTable } from './sessions.js'
import type { Transfers } from './transfers.js'

/** `socketsJoin`, `socketsLeave` or `disconnectSockets`, as it goes to other servers. */
export interface SocketsChange {
  readonly opts: { readonly rooms: readonly string[]; readonly except: readonly string[] }
  readonly rooms?: readonly string[]
  readonly number?: number | undefined
}

/** Characters of a server's uid that an offset has. */
const uidLength = 10

export function isOffset(text: string): boolean {
  return /^[\da-f]{10}-[\da-z]{1,11}$/.test(text)
}

/** The name of the event, its arguments and the offset. */
export function replay({ bytes, offset }: StoredPacket): unknown[] {
  // a copy, because decoded binary data may share the memory
  const [data, flags] = decodeMessage(Buffer.from(bytes))!
  return [...dataOf({ data, flags } as Payload), offset]
}

/** Applies what happens in a namespace to its sessions: packets, changes of rooms, disconnections and gaps. */
export class Recorder {
  readonly #adapter: Adapter
  readonly #uid: string
  readonly #clock: Clock
  readonly #positions: Positions
  readonly #sessions: SessionTable
  readonly #transfers: Transfers
  /** Called when a gap has closed connections. */
  onClosed: (count: number) => void = () => undefined
  #count = 0

  constructor(
    adapter: Adapter,
    uid: string,
    clock: Clock,
    positions: Positions,
    sessions: SessionTable,
    transfers: Transfers,
  ) {
    this.#adapter = adapter
    this.#uid = uid
    this.#clock = clock
    this.#positions = positions
    this.#sessions = sessions
    this.#transfers = transfers
    positions.onGap = (gap) => this.#gap(gap)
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
    if (number !== undefined && number !== uncounted) this.#counted(uid, number, opts)
    else if (number === undefined && uid !== this.#uid) this.#transfers.noteUnnumbered()
    const offset = `${this.#uid.slice(0, uidLength)}-${(++this.#count).toString(36)}`
    const sessions = this.#sessions.absent(opts)
    for (const sid of this.#members(opts)) {
      const session = this.#sessions.bySid(sid)
      if (session?.state !== 'connected') continue
      if (!opts.except?.size || isFor(opts, this.#adapter.sids.get(sid) ?? [])) sessions.push(session)
    }
    const isAwaited = this.#transfers.isFetching && number !== undefined && number !== uncounted
    const packet = sessions.length > 0 || isAwaited ? this.#store(offset, data) : undefined
    const add = (session: ClientSession): void => {
      if (packet === undefined) this.#sessions.delete(session)
      else session.packets.push(packet)
    }
    const served: string[] = []
    for (const session of sessions) {
      // A session that has moved here already got an uncounted packet from its sender, and must not get it twice.
      if (number === uncounted ? opts.rooms.has(session.sid) : session.hasHandled(uid, number)) served.push(session.sid)
      else add(session)
    }
    if (isAwaited) {
      const audience = { rooms: new Set(opts.rooms), except: new Set(opts.except) }
      this.#transfers.note((session) => !session.hasHandled(uid, number) && session.isIn(audience) && add(session))
    }
    const rest = served.length === 0 ? opts : { ...opts, except: new Set([...(opts.except ?? []), ...served]) }
    // a client takes the last argument for the offset
    return [[...data, offset], rest]
  }

  /** Treats the sessions without a socket as Socket.IO treats the sockets. */
  change(uid: string, type: MessageType, { opts, rooms = [], number }: SocketsChange): void {
    const audience = { rooms: new Set(opts.rooms), except: new Set(opts.except) }
    if (number !== undefined) this.#counted(uid, number, audience)
    const named = new Set(rooms)
    const apply = (session: ClientSession): void => {
      if (session.hasHandled(uid, number) || !session.isIn(audience)) return
      if (type === MessageType.DISCONNECT_SOCKETS) return this.#sessions.delete(session)
      const kept = [...session.rooms].filter((room) => !named.has(room))
      this.#sessions.change(session, { rooms: new Set(type === MessageType.SOCKETS_JOIN ? [...kept, ...named] : kept) })
    }
    this.#sessions.absent(audience).forEach(apply)
    this.#transfers.note(apply)
  }

  /** The ids of the sockets in any of the rooms, or of all. */
  #members({ rooms }: Audience): Iterable<string> {
    if (rooms.size === 0) return this.#adapter.sids.keys()
    return new Set([...rooms].flatMap((room) => [...(this.#adapter.rooms.get(room) ?? [])]))
  }

  #counted(uid: string, number: number, { rooms }: Audience): void {
    if (uid !== this.#uid) return this.#positions.arrived(uid, number)
    // `socket.emit` concerns no other server. A new server may greet clients before it has met the others.
    if (rooms.size !== 1 || !this.#adapter.sids.has([...rooms][0]!)) this.#positions.stamp()
  }

  /** Returns undefined for a packet that cannot be encoded. */
  #store(offset: string, data: readonly unknown[]): StoredPacket | undefined {
    try {
      const payload = toPayload(data, {}, !this.#adapter.nsp.server.opts.parser)
      const bytes = encodeMessage([payload.data, payload.flags]).subarray(partHeadBytes)
      return { offset, bytes, at: this.#clock.now() }
    } catch {
      return undefined
    }
  }

  #gap({ uid, number, at, isFirstContact }: Gap): void {
    let closed = 0
    const apply = (session: ClientSession): void => {
      if (!session.needs(uid, number, at)) return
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
    this.#transfers.note(apply)
  }
}
