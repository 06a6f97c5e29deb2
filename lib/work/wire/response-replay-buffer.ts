import type { Clock } from '../../common/time/clock.js'
import { MessageKind, readU32 } from './frame.js'

/**
 * The caller is asked to confirm that it has received its responses after `confirmDelayMs`, or as soon as
 * `confirmAfterBytes` of them have accumulated. Both triggers wait until any earlier confirmation has arrived.
 */
const confirmDelayMs = 1_000
const confirmAfterBytes = 32 * 1024
/** If the buffer exceeds this size, its responses are dropped. Their calls are then lost if the connection breaks. */
const maxBufferedBytes = 16 << 20

/** A single message, or a pair of messages that must be sent in the same frame. */
type BufferedResponse = Uint8Array | readonly [Uint8Array, Uint8Array]

interface ReplaySession {
  post(message: Uint8Array, rest?: Uint8Array): void
  probe(ended: (hasResponded: boolean) => void): void
}

/**
 * Buffers the responses to one caller until it has confirmed them, and resends them after a reconnect. This is
 * necessary because a process whose event loop was blocked writes its results before it can notice that the connection
 * has broken.
 *
 * The caller reads messages in order, so its response to a probe confirms everything that was posted before the probe.
 */
export class ResponseReplayBuffer {
  readonly #clock: Clock
  readonly #session: ReplaySession
  #recentResponses: BufferedResponse[] = []
  #recentBytes = 0
  /**
   * The responses that are awaiting confirmation. They were sent before the pending probe, so the caller's response to
   * that probe confirms them.
   */
  #confirmingResponses: BufferedResponse[] | undefined
  /**
   * The number of large batches of responses (at least `confirmAfterBytes` each) whose confirmation probe is still
   * pending. A batch is counted even if its responses have since been dropped from the buffer.
   */
  #unconfirmedLargeBatches = 0
  #cancelTimer: (() => void) | undefined

  constructor(clock: Clock, session: ReplaySession) {
    this.#clock = clock
    this.#session = session
  }

  get isEmpty(): boolean {
    return this.#recentResponses.length === 0 && this.#confirmingResponses === undefined
  }

  /** Whether at least `confirmAfterBytes` of responses are unconfirmed. */
  get hasBacklog(): boolean {
    return this.#unconfirmedLargeBatches > 0 || this.#recentBytes >= confirmAfterBytes
  }

  /** Posts a response, and buffers it for replay. */
  post(message: Uint8Array, rest?: Uint8Array): void {
    this.#session.post(message, rest)
    this.#recentResponses.push(rest === undefined ? message : [message, rest])
    this.#recentBytes += message.length + (rest?.length ?? 0)
    if (this.#recentBytes > maxBufferedBytes) {
      // The buffer is full, so drop its responses. Request a confirmation first, because a shutdown still needs to know
      // when the caller has received them.
      this.#requestConfirmation()
      this.clear()
    } else if (this.#confirmingResponses === undefined) this.#confirmSoon()
  }

  /** Returns the serial numbers of the calls whose final response is in the buffer. */
  getCompletedSerials(): Set<number> {
    const messages = this.#getAllResponses().map((response) =>
      response instanceof Uint8Array ? response : response[1],
    )
    return new Set(messages.filter(([kind]) => kind !== MessageKind.chunk).map((message) => readU32(message, 4)))
  }

  replay(): void {
    const responses = this.#getAllResponses()
    this.clear()
    for (const response of responses) {
      if (response instanceof Uint8Array) this.post(response)
      else this.post(...response)
    }
  }

  clear(): void {
    this.#takeRecentResponses()
    this.#confirmingResponses = undefined
  }

  #getAllResponses(): BufferedResponse[] {
    return [...(this.#confirmingResponses ?? []), ...this.#recentResponses]
  }

  #confirmSoon(): void {
    if (this.#recentBytes >= confirmAfterBytes) this.#requestConfirmation()
    else if (this.#cancelTimer === undefined) this.#confirmLater()
  }

  #confirmLater(): void {
    this.#cancelTimer = this.#clock.after(confirmDelayMs, () => this.#requestConfirmation())
  }

  #requestConfirmation(): void {
    const isBacklog = this.#recentBytes >= confirmAfterBytes
    if (isBacklog) this.#unconfirmedLargeBatches++
    const probed = (this.#confirmingResponses = this.#takeRecentResponses())
    this.#session.probe((hasResponded) => {
      if (isBacklog) this.#unconfirmedLargeBatches--
      if (!hasResponded || this.#confirmingResponses !== probed) return
      this.#confirmingResponses = undefined
      if (this.#recentResponses.length > 0) this.#confirmSoon()
    })
  }

  #takeRecentResponses(): BufferedResponse[] {
    const recent = this.#recentResponses
    this.#recentResponses = []
    this.#recentBytes = 0
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    return recent
  }
}
