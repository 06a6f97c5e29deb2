import { warnOnce } from '../../common/warnings.js'
import { partHeaderBytes } from '../frame.js'
import { decodeMessage, encodeMessage, maxMessageBytes } from '../message.js'
import { ClientSession, type StoredPacket } from './session.js'

/**
 * Sessions that are being transferred to another server. Each packet is included once, even if several sessions share
 * it.
 */
export interface SessionBatch {
  readonly packets: [offset: string, bytes: Uint8Array][]
  readonly sessions: PackedSession[]
}

type PackedSession = [
  sid: string,
  pid: string,
  ageMs: number,
  leftMs: number,
  rooms: string[],
  data: Uint8Array,
  base: string,
  packets: number[],
  handled: [uid: string, number: number][],
]

/** Once a batch exceeds this size, no more sessions are added. */
const fullBatchBytes = 4 << 20
/**
 * Maximum encoded size of one session. A session of this size still fits in a message when it is added to a nearly full
 * batch.
 */
const maxSessionBytes = maxMessageBytes - 4 * fullBatchBytes
/**
 * An upper bound on the encoded size of one bookkeeping entry: a packet's offset and index, or a sender's UID and
 * sequence number.
 */
const maxEntryOverheadBytes = 32

/** Builds a {@link SessionBatch}. */
export class SessionPacker {
  readonly batch: SessionBatch = { packets: [], sessions: [] }
  readonly #packetIndexes = new Map<StoredPacket, number>()
  #bytes = 0

  get isFull(): boolean {
    return this.#bytes > fullBatchBytes
  }

  /** Adds a session. If it can't be sent, it is skipped with a warning. */
  add(session: ClientSession, handled: [string, number][], now: number): void {
    const { sid, pid, since, until, baseOffset, packets } = session
    const rooms = [...session.rooms]
    let data: Uint8Array
    try {
      data = encodeMessage([session.data]).subarray(partHeaderBytes)
    } catch (error) {
      return warnSessionSkipped(`its socket.data cannot be encoded (${String(error)})`, 'ERR_VALUE')
    }
    let bytes =
      data.length + Buffer.byteLength(rooms.join()) + maxEntryOverheadBytes * (2 + handled.length) + 5 * packets.length
    for (const packet of packets)
      if (!this.#packetIndexes.has(packet)) bytes += maxEntryOverheadBytes + packet.bytes.length
    if (bytes > maxSessionBytes)
      return warnSessionSkipped(`its packets exceed ${maxSessionBytes >> 20} MiB`, 'ERR_TOO_LARGE')
    this.#bytes += bytes
    const indexes = packets.map((packet) => this.#getOrAddPacket(packet))
    this.batch.sessions.push([sid, pid, now - since, until - now, rooms, data, baseOffset, indexes, handled])
  }

  #getOrAddPacket(packet: StoredPacket): number {
    let index = this.#packetIndexes.get(packet)
    if (index === undefined) {
      index = this.batch.packets.push([packet.offset, packet.bytes]) - 1
      this.#packetIndexes.set(packet, index)
    }
    return index
  }
}

/**
 * Restores the sessions in a batch received from another server.
 *
 * @param packedAt the earliest time at which the batch could have been built
 */
export function unpackSessions(batch: SessionBatch, packedAt: number): ClientSession[] {
  // Copy the bytes, so that a packet doesn't keep the whole message in memory.
  const packets = batch.packets.map(([offset, bytes]) => ({ offset, bytes: Buffer.from(bytes), at: packedAt }))
  return batch.sessions.map(([sid, pid, ageMs, leftMs, rooms, data, base, indexes, handled]) => {
    const session = new ClientSession(sid, pid, packedAt - ageMs)
    session.state = 'away'
    session.until = packedAt + leftMs
    session.rooms = new Set(rooms)
    session.data = decodeMessage(data)?.[0]
    session.baseOffset = base
    session.packets = indexes.map((index) => packets[index]!)
    session.handledSequences = new Map(handled)
    return session
  })
}

function warnSessionSkipped(reason: string, code: 'ERR_VALUE' | 'ERR_TOO_LARGE'): void {
  warnOnce(`recovery ${code}`, `A Socket.IO client cannot recover on another server: ${reason}`, code)
}
