import type { Clock } from '../common/time/clock.js'
import { SendBuffer } from '../common/send-buffer.js'
import type { StallDetector } from '../common/time/stall-detector.js'
import { TelepathineError } from '../common/errors.js'

/** Maximum queue size in bytes, including the batch in transit. */
const maxQueueBytes = 80 << 20
/** Largest batch, in bytes. A larger event is sent alone. */
const maxBatchBytes = 1 << 20
/** Estimated overhead of an event in a batch, in bytes. */
const eventOverheadBytes = 32
/** How long `close` waits for the peer. */
const closeTimeoutMs = 10_000

/** What an {@link EventQueue} needs. */
export interface EventQueueDeps {
  /** The name of the peer. */
  readonly name: string
  readonly clock: Clock
  readonly stalls: StallDetector
  /** Sends events, and resolves when the peer has passed them to its listeners. */
  send(batch: readonly Uint8Array[]): Promise<unknown>
  /** Reports events that may not have arrived. */
  failed(error: unknown, events: readonly Uint8Array[]): void
}

/**
 * Events for one peer. Large calls can overtake each other, so only one batch is in transit at a time; events emitted
 * meanwhile form the next one. That keeps them in order. Each event is either confirmed or reported.
 */
export class EventQueue {
  readonly #deps: EventQueueDeps
  readonly #buffer = new SendBuffer({ maxBytes: maxQueueBytes, overheadBytes: eventOverheadBytes })
  #isSending = false
  #isPeerGone = false

  constructor(deps: EventQueueDeps) {
    this.#deps = deps
  }

  /** Adds an event, whose bytes must not change. Reports it and returns false if the queue is full. */
  add(event: Uint8Array): boolean {
    if (!this.#buffer.addShared([event])) {
      const message = `too many events for ${this.#deps.name}: an event was lost`
      this.#deps.failed(new TelepathineError('ERR_OVERLOAD', message), [event])
      return false
    }
    if (!this.#isSending) void this.#send()
    return true
  }

  /** Sends no further batch, so that none reaches the peer's successor. The batch in transit may still be confirmed. */
  markPeerGone(): void {
    this.#isPeerGone = true
  }

  /** Resolves when the present events are confirmed or reported, after 10 s at most. Undefined if there are none. */
  flushed(ms = closeTimeoutMs): Promise<void> | undefined {
    return this.#buffer.isEmpty ? undefined : this.#buffer.flushed(this.#deps.clock, ms)
  }

  /** Resolves when each event is confirmed or reported, after 10 s at most. */
  async close(): Promise<void> {
    await this.#buffer.flushed(this.#deps.clock, closeTimeoutMs)
    this.#failRemaining('ERR_TIMEOUT', `did not respond within ${closeTimeoutMs} ms`)
  }

  async #send(): Promise<void> {
    this.#isSending = true
    // Events emitted in the same turn go into the first batch.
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
        if (lost.length > 0) this.#deps.failed(error, lost)
      }
    }
    this.#isSending = false
    if (this.#isPeerGone) this.#failRemaining('ERR_PEER_LOST', 'is gone')
  }

  #failRemaining(code: 'ERR_TIMEOUT' | 'ERR_PEER_LOST', reason: string): void {
    const lost = this.#buffer.takeAll()
    if (lost.length === 0) return
    const message = `${lost.length} events may not have arrived: ${this.#deps.name} ${reason}`
    this.#deps.failed(new TelepathineError(code, message), lost)
  }
}
