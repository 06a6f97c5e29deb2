import { type BorrowedBytes, asTransientBytes } from './pure/borrowed.js'
import { awaited, type Clock } from './time/clock.js'

/** A placeholder for removed messages, so that their memory is freed before the array is compacted. */
const removedPlaceholder = new Uint8Array(0)

/** Options of a {@link SendBuffer}. */
export interface SendBufferOptions {
  /** Maximum total size of all messages, in bytes. */
  readonly maxBytes: number
  /** A per-message overhead in bytes, which counts toward the size limits. Default: 0. */
  readonly overheadBytes?: number
  /** The sequence number of the first message. Default: 1. */
  readonly first?: number
}

interface FlushWaiter {
  /** The waiter is released once all messages with a lower sequence number have been removed. */
  readonly before: number
  end(): void
}

/**
 * Buffers the messages that one receiver hasn't acknowledged: first those already sent, then those waiting to be sent.
 * Messages have consecutive sequence numbers, and stay in the buffer until they are acknowledged or the sender takes
 * them back.
 */
export class SendBuffer {
  readonly #maxBytes: number
  readonly #overheadBytes: number
  readonly #messages: Uint8Array[] = []
  readonly #waiters = new Set<FlushWaiter>()
  /** The sequence number of the message at index 0. */
  #baseSequence: number
  #oldestIndex = 0
  #firstUnsentIndex = 0
  #bytes = 0
  #sentBytes = 0

  constructor({ maxBytes, overheadBytes = 0, first = 1 }: SendBufferOptions) {
    this.#maxBytes = maxBytes
    this.#overheadBytes = overheadBytes
    this.#baseSequence = first
  }

  get size(): number {
    return this.#messages.length - this.#oldestIndex
  }

  get bytes(): number {
    return this.#bytes
  }

  get isEmpty(): boolean {
    return this.size === 0
  }

  get hasUnsent(): boolean {
    return this.#firstUnsentIndex < this.#messages.length
  }

  /** The sequence number of the oldest message. */
  get first(): number {
    return this.#baseSequence + this.#oldestIndex
  }

  /** The sequence number of the first message that {@link SendBuffer.nextBatch} will return. */
  get firstUnsentSequence(): number {
    return this.#baseSequence + this.#firstUnsentIndex
  }

  /** The sequence number of the next message to be added. */
  get end(): number {
    return this.#baseSequence + this.#messages.length
  }

  /** Adds a copy of a message. Returns false, and adds nothing, if it does not fit. */
  add(message: BorrowedBytes): boolean {
    if (this.#bytes + this.#costOf(message) > this.#maxBytes) return false
    this.#push(Buffer.from(asTransientBytes(message)))
    return true
  }

  /**
   * Adds immutable messages without copying them, so that several receivers' buffers can share their memory. Returns
   * false, and adds none, if they don't all fit.
   */
  addShared(messages: readonly Uint8Array[]): boolean {
    let bytes = this.#bytes
    for (const message of messages) bytes += this.#costOf(message)
    if (bytes > this.#maxBytes) return false
    for (const message of messages) this.#push(message)
    return true
  }

  /**
   * Returns the next messages to send, and marks them as sent. A single message can exceed either limit.
   *
   * @param windowBytes the maximum number of sent but unacknowledged bytes
   */
  nextBatch(batchBytes: number, windowBytes = Infinity): readonly Uint8Array[] {
    const from = this.#firstUnsentIndex
    const batchEnd = this.#sentBytes + batchBytes
    for (; this.hasUnsent; this.#firstUnsentIndex++) {
      const sentBytes = this.#sentBytes + this.#costOf(this.#messages[this.#firstUnsentIndex]!)
      if (sentBytes > batchEnd && this.#firstUnsentIndex > from) break
      if (sentBytes > windowBytes && this.#firstUnsentIndex > this.#oldestIndex) break
      this.#sentBytes = sentBytes
    }
    return this.#messages.slice(from, this.#firstUnsentIndex)
  }

  /** Marks all messages as unsent. */
  rewind(): void {
    this.#firstUnsentIndex = this.#oldestIndex
    this.#sentBytes = 0
  }

  /** Removes the `count` oldest messages, but never any that are unsent. */
  acknowledge(count: number): void {
    this.#remove(Math.min(count, this.#firstUnsentIndex - this.#oldestIndex))
  }

  /**
   * Removes all messages up to and including a sequence number, even those that {@link SendBuffer.rewind} marked as
   * unsent.
   */
  acknowledgeThrough(number: number): void {
    this.#remove(Math.min(number + 1 - this.first, this.size))
  }

  /** Removes and returns the sent messages. */
  takeSent(): readonly Uint8Array[] {
    return this.#takeUntil(this.#firstUnsentIndex)
  }

  /** Removes and returns all messages. */
  takeAll(): readonly Uint8Array[] {
    return this.#takeUntil(this.#messages.length)
  }

  /**
   * Resolves when all currently buffered messages have been removed, after `ms`, or when
   * {@link SendBuffer.releaseWaiters} is called.
   */
  flushed(clock: Clock, ms: number): Promise<void> {
    if (this.isEmpty) return Promise.resolve()
    return awaited(
      clock,
      new Promise((resolve) => {
        const end = (): void => {
          cancel()
          this.#waiters.delete(waiter)
          resolve()
        }
        const waiter = { before: this.end, end }
        const cancel = clock.after(ms, end)
        this.#waiters.add(waiter)
      }),
    )
  }

  /** Resolves all pending {@link SendBuffer.flushed} promises, without removing any messages. */
  releaseWaiters(): void {
    for (const waiter of this.#waiters) waiter.end()
  }

  #costOf(message: { readonly length: number }): number {
    return message.length + this.#overheadBytes
  }

  #push(message: Uint8Array): void {
    this.#messages.push(message)
    this.#bytes += this.#costOf(message)
  }

  #takeUntil(end: number): readonly Uint8Array[] {
    const taken = this.#messages.slice(this.#oldestIndex, end)
    this.#remove(taken.length)
    return taken
  }

  #remove(count: number): void {
    for (const end = this.#oldestIndex + count; this.#oldestIndex < end; this.#oldestIndex++) {
      const bytes = this.#costOf(this.#messages[this.#oldestIndex]!)
      this.#messages[this.#oldestIndex] = removedPlaceholder
      this.#bytes -= bytes
      if (this.#oldestIndex < this.#firstUnsentIndex) this.#sentBytes -= bytes
    }
    this.#firstUnsentIndex = Math.max(this.#firstUnsentIndex, this.#oldestIndex)
    for (const waiter of this.#waiters) if (this.first >= waiter.before) waiter.end()
    if (this.#oldestIndex < this.size) return
    this.#messages.splice(0, this.#oldestIndex)
    this.#baseSequence += this.#oldestIndex
    this.#firstUnsentIndex -= this.#oldestIndex
    this.#oldestIndex = 0
  }
}
