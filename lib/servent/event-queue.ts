import type { Clock } from '../common/time/clock.js'
import { SendBuffer } from '../common/send-buffer.js'
import type { StallDetector } from '../common/time/stall-detector.js'
import { TelepathineError } from '../common/errors.js'

/** Maximum queue size in bytes, including the batch in transit. */
const maxQueueBytes = 80 << 20
/** Maximum size of a batch, in bytes. A larger event is sent in a batch of its own. */
const maxBatchBytes = 1 << 20
/** Estimated overhead of an event in a batch, in bytes. */
const eventOverheadBytes = 32
/** How long `close` waits for the receiving peer to acknowledge the remaining events. */
const closeTimeoutMs = 10_000

/** The dependencies of an {@link EventQueue}. */
export interface EventQueueDeps {
  /** The receiving peer's name. */
  readonly name: string
  readonly clock: Clock
  readonly stalls: StallDetector
  /** Sends events, and resolves when the peer has passed them to its listeners. */
  send(batch: readonly Uint8Array[]): Promise<unknown>
  /** Reports events that might not have arrived. */
  onEventsLost(error: unknown, events: readonly Uint8Array[]): void
}

/**
 * Queues outgoing events for one peer. Large calls can overtake each other, so to preserve order, only one batch is in
 * flight at a time, and events emitted in the meantime form the next batch. Every event is either acknowledged or
 * reported as lost.
 */
export class EventQueue {
  readonly #deps: EventQueueDeps
  readonly #buffer = new SendBuffer({ maxBytes: maxQueueBytes, overheadBytes: eventOverheadBytes })
  #isSending = false
  #isPeerGone = false

  constructor(deps: EventQueueDeps) {
    this.#deps = deps
  }

  /**
   * Adds an event, whose bytes must not be modified afterwards. If the queue is full, reports the event as lost and
   * returns false.
   */
  add(event: Uint8Array): boolean {
    if (!this.#buffer.addShared([event])) {
      const message = `too many events for ${this.#deps.name}: an event was lost`
      this.#deps.onEventsLost(new TelepathineError('ERR_OVERLOAD', message), [event])
      return false
    }
    if (!this.#isSending) void this.#sendBatches()
    return true
  }

  /**
   * Records that the receiving peer is gone. No more batches are sent, so that they can't reach a new servent at the
   * same address. The batch in flight can still be acknowledged.
   */
  markPeerGone(): void {
    this.#isPeerGone = true
  }

  /**
   * Resolves once the queued events have been acknowledged or reported as lost, or after `ms`. Returns undefined if the
   * queue is empty.
   */
  flushed(ms = closeTimeoutMs): Promise<void> | undefined {
    return this.#buffer.isEmpty ? undefined : this.#buffer.flushed(this.#deps.clock, ms)
  }

  /** Waits up to 10 s for all events to be acknowledged, and reports any that remain as lost. */
  async close(): Promise<void> {
    await this.#buffer.flushed(this.#deps.clock, closeTimeoutMs)
    this.#failRemaining('ERR_TIMEOUT', `did not respond within ${closeTimeoutMs} ms`)
  }

  async #sendBatches(): Promise<void> {
    this.#isSending = true
    // Yield first, so that events emitted in the same tick go into the first batch.
    await Promise.resolve()
    while (this.#buffer.hasUnsent && !this.#isPeerGone) {
      const recovery = this.#deps.stalls.recovery()
      if (recovery !== undefined) {
        await recovery
        continue
      }
      const batch = this.#buffer.nextBatch(maxBatchBytes)
      try {
        await this.#deps.send(batch)
        this.#buffer.acknowledge(batch.length)
      } catch (error) {
        const lost = this.#buffer.takeSent()
        if (lost.length > 0) this.#deps.onEventsLost(error, lost)
      }
    }
    this.#isSending = false
    if (this.#isPeerGone) this.#failRemaining('ERR_PEER_LOST', 'is gone')
  }

  #failRemaining(code: 'ERR_TIMEOUT' | 'ERR_PEER_LOST', reason: string): void {
    const lost = this.#buffer.takeAll()
    if (lost.length === 0) return
    const message = `${lost.length} events may not have arrived: ${this.#deps.name} ${reason}`
    this.#deps.onEventsLost(new TelepathineError(code, message), lost)
  }
}
