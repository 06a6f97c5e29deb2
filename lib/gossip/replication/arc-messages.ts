import type { Arc } from '../membership/ring.js'
import { Writer } from '../wire/bytes.js'
import { Message } from '../wire/message.js'
import type { Sections } from '../wire/sections.js'
import type { Outbox } from './outbox.js'

/**
 * The size of a broadcast's routing fields, which follow the message header: the ring number, and the ring position at
 * which relaying stops.
 */
const arcHeaderBytes = 5
/** Replaces the ring number if the receiver must not relay the message. */
export const directMarker = 2

/**
 * Encodes broadcast messages, and addresses them to arcs, the ring segments that their receivers relay them to. Finish
 * and send each message before starting the next.
 */
export class ArcMessages {
  readonly #outbox: Outbox
  readonly #sections: Sections
  readonly #writer = new Writer()
  #headerBytes = 0

  constructor(outbox: Outbox, sections: Sections) {
    this.#outbox = outbox
    this.#sections = sections
  }

  /** Starts a broadcast message: writes the header, and reserves space for the routing fields. */
  start(): Writer {
    const writer = this.#outbox.startMessage(Message.news, this.#writer)
    this.#headerBytes = writer.length
    for (let i = 0; i < arcHeaderBytes; i++) writer.u8(0)
    return writer
  }

  finish(writer: Writer): Uint8Array {
    this.#sections.end(writer)
    return writer.take()
  }

  markDirect(message: Uint8Array): void {
    message[this.#headerBytes] = directMarker
  }

  setArc(message: Uint8Array, ring: 0 | 1, until: number): void {
    message[this.#headerBytes] = ring
    new DataView(message.buffer, message.byteOffset).setUint32(this.#headerBytes + 1, until)
  }

  /**
   * Sends a message to the first member (head) of each arc. If `via` is `any`, the outbox chooses between UDP and TCP.
   */
  send(message: Uint8Array, ring: 0 | 1, arcs: readonly Arc[], via: 'stream' | 'any'): void {
    const body = message.subarray(this.#headerBytes + arcHeaderBytes)
    for (const { head, until } of arcs) {
      const start = message.slice(0, this.#headerBytes + arcHeaderBytes)
      this.setArc(start, ring, until)
      if (via === 'stream') this.#outbox.stream('news', head.name, [start, body])
      else this.#outbox.send('news', head, [start, body])
    }
  }

  /** Sends the sections of an earlier broadcast under a new header, skipping overloaded connections. */
  relay(body: Uint8Array, ring: 0 | 1, arcs: readonly Arc[]): void {
    const writer = this.#outbox.startMessage(Message.news, this.#writer)
    writer.u8(ring)
    const base = writer.take()
    for (const { head, until } of arcs) {
      if (head.connection.isOverloaded) continue
      const start = new Uint8Array(base.length + 4)
      start.set(base)
      new DataView(start.buffer).setUint32(base.length, until)
      this.#outbox.send('news', head, [start, body])
    }
  }
}
