/** A packet as it was at its `emit`. Sessions share it. */
export interface StoredPacket {
  /** Its name, which no other packet has. A client returns the offset of the last packet that it received. */
  readonly offset: string
  /** The name of the event and its arguments, encoded. */
  readonly bytes: Uint8Array
  readonly at: number
}

/** Which sockets a broadcast is for. */
export interface Audience {
  readonly rooms: ReadonlySet<string>
  readonly except?: ReadonlySet<string> | undefined
}

/** Whether a broadcast is for a client with these rooms. */
export function matchesAudience({ rooms, except }: Audience, joined: Iterable<string>): boolean {
  let isIncluded = rooms.size === 0
  for (const room of joined) {
    if (except?.has(room)) return false
    isIncluded ||= rooms.has(room)
  }
  return isIncluded
}

/** One client in one namespace, across its connections, with the packets that it may not have received. */
export class ClientSession {
  readonly sid: string
  /** The private id, which only the client knows. */
  readonly pid: string
  /** When the first connection began. */
  readonly since: number
  /** `resuming` lasts from the grant of a recovery until the middleware has passed the socket. */
  state: 'connected' | 'away' | 'resuming' = 'connected'
  /** While connected, packets are kept at least until this time. Otherwise the session ends then. */
  until = 0
  /** Unless connected: the rooms and `socket.data`. */
  rooms = new Set<string>()
  data: unknown
  /** In the order in which the client gets them. */
  packets: StoredPacket[] = []
  /** Offset of the packet before the first of `packets`; empty if a client cannot continue from there. */
  baseOffset = ''
  /** Whether packets may be missing, so that the session ends with its connection. */
  mayHaveGaps = false
  /** How many of the packets were replayed before the socket was connected. */
  replayedCount = 0
  /** By sender: the packets up to this number were handled by earlier holders. */
  handledSequences: ReadonlyMap<string, number> | undefined

  constructor(sid: string, pid: string, since: number) {
    this.sid = sid
    this.pid = pid
    this.since = since
  }

  isInAudience(audience: Audience): boolean {
    return matchesAudience(audience, this.rooms)
  }

  hasHandled(uid: string, number: number | undefined): boolean {
    return number !== undefined && number <= (this.handledSequences?.get(uid) ?? 0)
  }

  /** Whether the client may miss something if the packets of a sender up to this one do not arrive. */
  mayNeedPackets(uid: string, number: number, sentAt: number): boolean {
    return this.since <= sentAt && !this.hasHandled(uid, number)
  }

  /** Drops the packets that the client has received. Returns false if that leaves it unknown which are missing. */
  acknowledge(offset: string): boolean {
    if (offset === this.baseOffset) return true
    const count = this.packets.findIndex((packet) => packet.offset === offset) + 1
    this.#drop(count)
    return count > 0
  }

  dropBefore(time: number): void {
    const kept = this.packets.findIndex(({ at }) => at >= time)
    this.#drop(kept < 0 ? this.packets.length : kept)
  }

  #drop(count: number): void {
    if (count === 0) return
    this.baseOffset = this.packets[count - 1]!.offset
    this.packets = this.packets.slice(count)
  }
}
