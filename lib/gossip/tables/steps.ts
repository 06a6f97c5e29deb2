import { Malformed, Reader, Writer } from '../wire/bytes.js'
import { Message } from '../wire/message.js'
import type { Outbox } from '../replication/outbox.js'

/**
 * The messages (steps) of a table repair, as numbered on the wire. The peer that is missing entries initiates, and each
 * message carries the repair's number.
 *
 * ```text
 * receiver                       source
 *   groups   ──────────────▶     the checksums of the 64 groups
 *            ◀──────────────     buckets   the bucket checksums of the groups that differ
 *   held     ──────────────▶     the buckets that differ, and the hashes of the receiver's entries in them
 *            ◀──────────────     entries   all other entries in those buckets; or `busy`
 * ```
 *
 * Unless the `held` message requests them, the source skips entries that a log will still deliver, since logs preserve
 * write order.
 *
 * A receiver with empty tables starts with `held`. A peer that may have entries that another is missing sends it an
 * `offer` message with its checksum. If the sender is leaving, it then waits for a `holds` message as confirmation. The
 * remaining messages pass counter writer IDs between peers; see `id-handoff.ts`.
 */
export const Step = {
  groups: 1,
  buckets: 2,
  held: 3,
  entries: 4,
  busy: 5,
  offer: 6,
  holds: 7,
  claimsIds: 8,
  ids: 9,
  hasIds: 10,
  wantsId: 11,
} as const

export type Step = (typeof Step)[keyof typeof Step]

/**
 * Which entries a repair request (the `held` message) asks for:
 * - `outsideLogs` skips entries that a log will still deliver.
 * - `buckets` includes those entries.
 * - `all` includes them too, and says that the requester's tables are empty, so tables that fit in `firstResponseBytes`
 *   are sent whole.
 */
export const Scope = { outsideLogs: 0, buckets: 1, all: 2 } as const
export const firstResponseBytes = 64 << 10

/**
 * The maximum number of bytes of a table repair batch that one message (part) carries. It is below the lowest allowed
 * `maxFrameBytes`, and frames of this size stay in order.
 */
export const maxPartBytes = 60 << 10

/** Starts a table repair message. Take its bytes from the writer before starting the next one. */
export function startRepairMessage(outbox: Outbox, step: Step, number: number): Writer {
  const writer = outbox.startMessage(Message.table)
  writer.u8(step)
  writer.varint(number)
  return writer
}

/** Sends table repair batches of any size, split into numbered messages (parts). */
export class RepairBatchSender {
  readonly #outbox: Outbox
  readonly #to: string
  readonly #step: Step
  readonly #repairNumber: number
  #nextPartNumber = 0
  #batch: Uint8Array | undefined

  constructor(outbox: Outbox, to: string, step: Step, number: number) {
    this.#outbox = outbox
    this.#to = to
    this.#step = step
    this.#repairNumber = number
  }

  /** Whether the last batch has been sent. */
  get isIdle(): boolean {
    return this.#batch === undefined
  }

  start(batch: Uint8Array): void {
    this.#batch = batch
  }

  /** Sends the next part of the batch, and returns its size. */
  send(): number {
    const batch = this.#batch as Uint8Array
    const part = batch.subarray(0, maxPartBytes)
    this.#batch = batch.length > maxPartBytes ? batch.subarray(maxPartBytes) : undefined
    const writer = startRepairMessage(this.#outbox, this.#step, this.#repairNumber)
    writer.varint(this.#nextPartNumber++)
    writer.u8(this.isIdle ? 0 : 1)
    this.#outbox.stream('repair', this.#to, [writer.take(), part])
    return part.length
  }
}

/** Reassembles the parts of a table repair into batches. */
export class RepairBatchReceiver {
  readonly #maxBytes: number
  #nextPartNumber = 0
  #buffer: Writer | undefined

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes
  }

  /** Returns a batch once it is complete, or `lost` if a part is missing because the connection was replaced. */
  receive(reader: Reader): Reader | 'lost' | undefined {
    if (reader.varint() !== this.#nextPartNumber++) return 'lost'
    const isLast = reader.u8() === 0
    if (isLast && this.#buffer === undefined) return reader
    this.#buffer ??= new Writer()
    if (this.#buffer.length + reader.left > this.#maxBytes) throw new Malformed('over the limit', 'size')
    this.#buffer.raw(reader.source, reader.at, reader.end)
    if (!isLast) return undefined
    const batch = this.#buffer.detach()
    this.#buffer = undefined
    return new Reader(batch)
  }
}
