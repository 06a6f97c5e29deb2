import { type BorrowedBytes, asTransientBytes } from './pure/borrowed.js'
import { awaited, type Clock } from './time/clock.js'

/** Takes the place of a removed message, so that its memory is free before the list is compacted. */
const removed = new Uint8Array(0)

/** Options of a {@link SendBuffer}. */
export interface SendBufferOptions {
  /** Most bytes of all messages. */
  readonly maxBytes: number
  /** Counted for each message beside its length. Default 0. */
  readonly overheadBytes?: number
  /** Number of the first message. Default 1. */
  readonly first?: number
}

interface FlushWaiter {
  /** The wait is over when all messages below this number are removed. */
  readonly before: number
  end(): void
}

/**
 * The messages for one receiver that it has not acknowledged: first the sent ones, then those still to be sent. They
 * are numbered in order. A message leaves the buffer by an acknowledgement, or is returned to the sender.
 */
export class SendBuffer {
  readonly #maxBytes: number
  readonly #overheadBytes: number
  readonly #messages: Uint8Array[] = []
  readonly #waiters = new Set<FlushWaiter>()
  /** Number of the message at index 0. */
  #base: number
  /** Index of the oldest message. */
  #head = 0
  /** Index of the first message to be sent. */
  #next = 0
  #bytes = 0
  #sentBytes = 0

  constructor({ maxBytes, overheadBytes = 0, first = 1 }: SendBufferOptions) {
    this.#maxBytes = maxBytes
    this.#overheadBytes = overheadBytes
    this.#base = first
  }

  get size(): number {
    return this.#messages.length - this.#head
  }

  get bytes(): number {
    return this.#bytes
  }

  get isEmpty(): boolean {
    return this.size === 0
  }

  get hasUnsent(): boolean {
    return this.#next < this.#messages.length
  }

  /** Number of the oldest message. */
  get first(): number {
    return this.#base + this.#head
  }

  /** Number of the first message that {@link SendBuffer.nextBatch} returns. */
  get firstUnsent(): number {
    return this.#base + this.#next
  }

  /** Number of the next message to be added. */
  get end(): number {
    return this.#base + this.#messages.length
  }

  /** Adds a copy of a message. Returns false, and adds nothing, if it does not fit. */
  add(message: BorrowedBytes): boolean {
    if (this.#bytes + this.#costOf(message) > this.#maxBytes) return false
    this.#push(Buffer.from(asTransientBytes(message)))
    return true
  }

  /**
   * Adds messages that never change, without a copy, so that the buffers of several receivers share their memory.
   * Returns false, and adds none, if they do not all fit.
   */
  addShared(messages: readonly Uint8Array[]): boolean {
    let bytes = this.#bytes
    for (const message of messages) bytes += this.#costOf(message)
    if (bytes > this.#maxBytes) return false
    for (const message of messages) this.#push(message)
    return true
  }

  /**
   * Returns the next messages to send, and counts them as sent. A single message may exceed either limit.
   *
   * @param windowBytes most bytes that are sent and not acknowledged
   */
  nextBatch(batchBytes: number, windowBytes = Infinity): readonly Uint8Array[] {
    const from = this.#next
    const batchEnd = this.#sentBytes + batchBytes
    for (; this.hasUnsent; this.#next++) {
      const sentBytes = this.#sentBytes + this.#costOf(this.#messages[this.#next]!)
      if (sentBytes > batchEnd && this.#next > from) break
      if (sentBytes > windowBytes && this.#next > this.#head) break
      this.#sentBytes = sentBytes
    }
    return this.#messages.slice(from, this.#next)
  }

  /** Counts all messages as not sent. */
  rewind(): void {
    this.#next = this.#head
    this.#sentBytes = 0
  }

  /** Removes this number of the oldest messages, but only sent ones. */
  acknowledge(count: number): void {
    this.#remove(Math.min(count, this.#next - this.#head))
  }

  /** Removes the messages up to a number, also those that were sent before {@link SendBuffer.rewind}. */
  acknowledgeThrough(number: number): void {
    this.#remove(Math.min(number + 1 - this.first, this.size))
  }

  /** Removes and returns the sent messages. */
  takeSent(): readonly Uint8Array[] {
    return this.#take(this.#next)
  }

  /** Removes and returns all messages. */
  takeAll(): readonly Uint8Array[] {
    return this.#take(this.#messages.length)
  }

  /** Resolves when the present messages have left the buffer, after `ms`, or at {@link SendBuffer.endWaits}. */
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

  /** Resolves all promises of {@link SendBuffer.flushed}, and keeps the messages. */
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

  #take(end: number): readonly Uint8Array[] {
    const taken = this.#messages.slice(this.#head, end)
    this.#remove(taken.length)
    return taken
  }

  #remove(count: number): void {
    for (const end = this.#head + count; this.#head < end; this.#head++) {
      const bytes = this.#costOf(this.#messages[this.#head]!)
      this.#messages[this.#head] = removed
      this.#bytes -= bytes
      if (this.#head < this.#next) this.#sentBytes -= bytes
    }
    this.#next = Math.max(this.#next, this.#head)
    for (const waiter of this.#waiters) if (this.first >= waiter.before) waiter.end()
    if (this.#head < this.size) return
    this.#messages.splice(0, this.#head)
    this.#base += this.#head
    this.#next -= this.#head
    this.#head = 0
  }
}
