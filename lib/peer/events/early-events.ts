import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { entryOverheadBytes } from '../../gossip/config.js'
import { TelepathineError } from '../../common/errors.js'

/** An event that was published before the peer started. */
interface EarlyEvent {
  readonly name: string
  readonly data: Uint8Array
  /** The TTL. It starts when the peer is ready, so that a slow start can't use it up. */
  readonly durationMs: number
  readonly forNewcomers: boolean
}

/**
 * Buffers events that are published before the peer has started, so that they can be sent at startup. They can't be
 * written to the log yet, because starting a new incarnation keeps the log's keys but discards its events.
 */
export class EarlyEvents {
  readonly #maxBytes: number
  #events: EarlyEvent[] = []
  #bytes = 0

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes
  }

  get isEmpty(): boolean {
    return this.#events.length === 0
  }

  get names(): string[] {
    return this.#events.map(({ name }) => name)
  }

  /** @throws TelepathineError `ERR_OVERLOAD` if the total size of the buffered events would exceed the limit */
  add(event: Omit<EarlyEvent, 'data'>, bytes: BorrowedBytes): void {
    const size = this.#bytes + bytes.length
    if (size > this.#maxBytes) {
      const cause = `${size} bytes of events are waiting for the peer to start, which exceeds maxEventBytes`
      throw new TelepathineError('ERR_OVERLOAD', `${cause}; await ready() first`)
    }
    this.#bytes = size + entryOverheadBytes
    this.#events.push({ ...event, data: Uint8Array.from(bytes) })
  }

  /** Empties the buffer and returns its events. */
  take(): readonly EarlyEvent[] {
    const events = this.#events
    this.#events = []
    this.#bytes = 0
    return events
  }
}
