/** A snapshot of a packet, taken when it was emitted. It can be shared by several sessions. */
export interface StoredPacket {
  /** The packet's unique ID. A reconnecting client sends the offset of the last packet that it received. */
  readonly offset: string
  /** The encoded event name and arguments. */
  readonly bytes: Uint8Array
  readonly at: number
}

/** The sockets that a broadcast is addressed to. */
export interface Audience {
  readonly rooms: ReadonlySet<string>
  readonly except?: ReadonlySet<string> | undefined
}

/** Whether a broadcast is addressed to a client that has joined the given rooms. */
export function matchesAudience({ rooms, except }: Audience, joined: Iterable<string>): boolean {
  let isIncluded = rooms.size === 0
  for (const room of joined) {
    if (except?.has(room)) return false
    isIncluded ||= rooms.has(room)
  }
  return isIncluded
}

/**
 * The state of one client in one namespace, across reconnections, including the packets that it might not have
 * received.
 */
export class ClientSession {
  readonly sid: string
  /** The private session ID. Unlike `sid`, it is never revealed to other clients. */
  readonly pid: string
  /** When the client first connected. */
  readonly since: number
  /**
   * The connection state. It is `away` while the client is disconnected, and `resuming` while the client has recovered
   * its session but the middleware hasn't accepted its socket yet.
   */
  state: 'connected' | 'away' | 'resuming' = 'connected'
  /**
   * For a disconnected client, the time at which the session expires. For a connected client, pruning of old packets is
   * postponed until this time.
   */
  until = 0
  /** `rooms` and `data` hold the socket's rooms and `socket.data` while the client isn't connected. */
  rooms = new Set<string>()
  data: unknown
  /** The stored packets, in delivery order. */
  packets: StoredPacket[] = []
  /**
   * The offset (packet ID) that immediately precedes the first entry in `packets`. Empty if the client can't resume
   * from that offset.
   */
  baseOffset = ''
  /** Whether packets might be missing, in which case the session is discarded when its connection closes. */
  mayHaveGaps = false
  /** The number of packets that were replayed before the socket was connected. */
  replayedCount = 0
  /**
   * For each sending server, the last sequence number that was processed before this session was transferred here.
   * Packets up to that number must not be added to the session again.
   */
  handledSequences: ReadonlyMap<string, number> | undefined

  constructor(sid: string, pid: string, since: number) {
    this.sid = sid
    this.pid = pid
    this.since = since
  }

  isInAudience(audience: Audience): boolean {
    return matchesAudience(audience, this.rooms)
  }

  hasHandledPacket(uid: string, number: number | undefined): boolean {
    return number !== undefined && number <= (this.handledSequences?.get(uid) ?? 0)
  }

  /**
   * Whether this client might be affected by lost packets from the server `uid`. `number` and `sentAt` are the sequence
   * number and send time of the last lost packet.
   */
  mayNeedPackets(uid: string, number: number, sentAt: number): boolean {
    return this.since <= sentAt && !this.hasHandledPacket(uid, number)
  }

  /**
   * Drops the packets up to `offset`, which the client has received. Returns false if the offset is unknown, in which
   * case the missed packets can't be determined.
   */
  acknowledge(offset: string): boolean {
    if (offset === this.baseOffset) return true
    const count = this.packets.findIndex((packet) => packet.offset === offset) + 1
    this.#dropOldestPackets(count)
    return count > 0
  }

  dropPacketsBefore(time: number): void {
    const kept = this.packets.findIndex(({ at }) => at >= time)
    this.#dropOldestPackets(kept < 0 ? this.packets.length : kept)
  }

  #dropOldestPackets(count: number): void {
    if (count === 0) return
    this.baseOffset = this.packets[count - 1]!.offset
    this.packets = this.packets.slice(count)
  }
}
