import { Malformed, Reader, Writer } from '../wire/bytes.js'
import { Message } from '../wire/message.js'
import type { Outbox } from '../spread/outbox.js'

/**
 * The steps of a repair, as numbered on the wire. The receiver begins it, and each step names its number.
 *
 *     receiver                       source
 *       groups   ──────────────▶     the sums of 64 groups
 *                ◀──────────────     buckets   the sums of the buckets of those that differ
 *       held     ──────────────▶     the buckets that differ, and its fingerprints there
 *                ◀──────────────     entries   all others of these buckets; or `busy`
 *
 * Unless `held` asks for it, the source leaves out what a log still brings: a log keeps the order of its writer.
 *
 * A receiver without entries begins with `held`. A peer that may have more than another one sends it an `offer` with
 * its sums. If it leaves, it waits for `holds`.
 */
export const Step = { groups: 1, buckets: 2, held: 3, entries: 4, busy: 5, offer: 6, holds: 7 } as const

export type Step = (typeof Step)[keyof typeof Step]

/**
 * What `held` asks for: only what no log still brings, or that too. `all`, of the addition `pulls`: the receiver has no
 * entries, so tables that fit `firstRoundBytes` are sent whole.
 */
export const Scope = { outsideLogs: 0, buckets: 1, all: 2 } as const
export const firstRoundBytes = 64 << 10

/** Most bytes in one message: below the lowest `maxFrameBytes`, and frames of this size keep their order. */
export const partBytes = 60 << 10

/** Begins a message. Take its bytes before the next one. */
export function beginStep(outbox: Outbox, step: Step, number: number): Writer {
  const writer = outbox.begin(Message.table)
  writer.u8(step)
  writer.varint(number)
  return writer
}

/** Sends batches of any size in numbered parts. */
export class PartSender {
  readonly #outbox: Outbox
  readonly #to: string
  readonly #step: Step
  readonly #number: number
  #count = 0
  #batch: Uint8Array | undefined

  constructor(outbox: Outbox, to: string, step: Step, number: number) {
    this.#outbox = outbox
    this.#to = to
    this.#step = step
    this.#number = number
  }

  /** Whether the last batch has been sent. */
  get isIdle(): boolean {
    return this.#batch === undefined
  }

  begin(batch: Uint8Array): void {
    this.#batch = batch
  }

  /** Sends the next part of the batch, and returns its size. */
  send(): number {
    const batch = this.#batch as Uint8Array
    const part = batch.subarray(0, partBytes)
    this.#batch = batch.length > partBytes ? batch.subarray(partBytes) : undefined
    const writer = beginStep(this.#outbox, this.#step, this.#number)
    writer.varint(this.#count++)
    writer.u8(this.isIdle ? 0 : 1)
    this.#outbox.stream('repair', this.#to, [writer.take(), part])
    return part.length
  }
}

/** Joins parts to batches. */
export class PartReceiver {
  readonly #bytesMax: number
  #count = 0
  #buffer: Writer | undefined

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
  }

  /** Returns a batch once it is whole, and `lost` if a part is missing: its connection was replaced. */
  receive(reader: Reader): Reader | 'lost' | undefined {
    if (reader.varint() !== this.#count++) return 'lost'
    const isLast = reader.u8() === 0
    if (isLast && this.#buffer === undefined) return reader
    this.#buffer ??= new Writer()
    if (this.#buffer.length + reader.left > this.#bytesMax) throw new Malformed('over the limit', 'size')
    this.#buffer.raw(reader.source, reader.at, reader.end)
    if (!isLast) return undefined
    const batch = this.#buffer.give()
    this.#buffer = undefined
    return new Reader(batch)
  }
}
