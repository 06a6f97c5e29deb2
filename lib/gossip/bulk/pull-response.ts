import { thresholds } from '../../common/pure/thresholds.js'
import type { Member } from '../membership/member.js'
import { Message } from '../wire/message.js'
import { writePullPartHeader, type PullHead } from '../wire/pull.js'
import { Batches, sendOffer, type BulkDeps, type BatchRange, type Recipient } from './batches.js'
import type { MissingRange } from './missing-range.js'
import { maxWindowBytes } from './window.js'

/** Another batch isn't worth starting if fewer than this many of the requested bytes remain. */
const minBatchBytes = 4 << 10

/** A batch of log entries that is being sent as several messages (parts). `sent` is the number of bytes sent so far. */
export interface PartialBatch {
  readonly range: BatchRange
  readonly bytes: Uint8Array
  sent: number
}

/**
 * Responds to a pull: sends about the requested number of bytes (one window), and then a bulk transfer offer that lists
 * the remaining logs.
 *
 * Batches are split into small messages (parts), so that the receiver sees progress on a large value and the closing
 * offer can't overtake it. A batch that is larger than the whole window can stay unfinished, in which case the next
 * pull continues it.
 */
export class PullResponse {
  isDone = false
  readonly #deps: BulkDeps
  readonly #recipientName: string
  readonly #token: number
  readonly #windowBytes: number
  readonly #batches: Batches
  #bytesLeft: number
  #openBatch: PartialBatch | undefined

  /** `unfinishedBatch` is the batch that the previous response to this recipient left partly sent, if any. */
  constructor(
    deps: BulkDeps,
    recipient: Recipient,
    pull: PullHead,
    needs: readonly MissingRange[],
    unfinishedBatch?: PartialBatch,
  ) {
    this.#deps = deps
    this.#recipientName = recipient.name
    this.#token = pull.token
    this.#bytesLeft = this.#windowBytes = Math.min(pull.bytes, maxWindowBytes)
    const range = unfinishedBatch?.sent === pull.bufferedBytes ? unfinishedBatch.range : undefined
    const continued = needs.find(({ member, from }) => member === range?.member && from === range.from)
    if (range !== undefined && continued !== undefined) {
      this.#openBatch = unfinishedBatch
      needs = [{ ...continued, from: range.to }, ...needs.filter((need) => need !== continued)]
    }
    this.#batches = new Batches(deps, recipient, needs)
    // Send an empty part first. The receiver starts measuring throughput when it arrives.
    this.#sendPart({ offset: this.#openBatch?.sent ?? 0, hasMore: true }, [])
  }

  get unfinished(): PartialBatch | undefined {
    return this.#openBatch
  }

  get current(): Member | undefined {
    return this.#batches.current
  }

  /** Sends the next part of the pull response, and returns its size. */
  send(now: number): number {
    const open = (this.#openBatch ??= this.#nextBatch(now))
    const bytes = open === undefined ? 0 : this.#sendNextPart(open)
    const isLarge = this.#openBatch !== undefined && this.#openBatch.bytes.length > this.#windowBytes
    const isFull = this.#bytesLeft < minBatchBytes
    if (this.#openBatch === undefined ? isFull || this.current === undefined : isFull && isLarge)
      this.#finishResponse(now)
    return bytes
  }

  #nextBatch(now: number): PartialBatch | undefined {
    const { writer, sections } = this.#deps
    writer.truncate(0)
    const { transferBatchBytes } = thresholds
    let range = this.#batches.write(writer, Math.min(transferBatchBytes, this.#bytesLeft), 'atLeastOne', now)
    if (range === undefined) return undefined
    // After a large value, add the entries that follow it to the same batch. Otherwise, they would never be sent if
    // that value were overwritten before every pull.
    if (writer.length > transferBatchBytes && this.current === range.member) {
      const next = this.#batches.write(writer, writer.length + transferBatchBytes, 'whatFits', now)
      if (next?.member === range.member) range = { ...range, to: next.to }
    }
    sections.end(writer)
    return { range, bytes: writer.take(), sent: 0 }
  }

  #sendNextPart(open: PartialBatch): number {
    const { bytes, sent: offset } = open
    const part = bytes.subarray(offset, offset + thresholds.transferBatchBytes)
    open.sent += part.length
    this.#bytesLeft -= part.length
    if (open.sent === bytes.length) this.#openBatch = undefined
    this.#sendPart({ offset, hasMore: open.sent < bytes.length }, [part])
    return part.length
  }

  #sendPart({ offset, hasMore }: { offset: number; hasMore: boolean }, content: readonly Uint8Array[]): void {
    const { outbox } = this.#deps
    const head = writePullPartHeader(outbox.startMessage(Message.part), { token: this.#token, offset, hasMore })
    outbox.stream('repair', this.#recipientName, [head, ...content])
  }

  #finishResponse(now: number): void {
    // If a batch is only partly sent, its log must come first in the offer, which is how the receiver identifies it.
    const logs = new Set([
      ...(this.#openBatch === undefined ? [] : [this.#openBatch.range.member]),
      ...this.#batches.remaining,
    ])
    for (const { log } of logs) log?.keyed.postponeTombstoneGc(now)
    sendOffer(this.#deps, this.#recipientName, this.#token, [...logs], now)
    this.isDone = true
  }
}
