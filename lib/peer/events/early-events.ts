import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { entryOverheadBytes } from '../../gossip/config.js'
import { TelepathineError } from '../../common/errors.js'

/** An event from before the start. */
interface EarlyEvent {
  readonly name: string
  readonly data: Uint8Array
  /** On the peer's clock. */
  readonly expiresAt: number
  readonly forNewcomers: boolean
}

/** Keeps events from before the start of a peer. An incarnation begins with keys only, so they are sent in it. */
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

  /** @throws TelepathineError `ERR_OVERLOAD` when all together are too large */
  add(event: Omit<EarlyEvent, 'data'>, bytes: BorrowedBytes): void {
    const size = this.#bytes + bytes.length
    if (size > this.#maxBytes) {
      const cause = `${size} bytes of events are waiting for the peer to start, which exceeds maxEventBytes`
      throw new TelepathineError('ERR_OVERLOAD', `${cause}; await ready() first`)
    }
    this.#bytes = size + entryOverheadBytes
    this.#events.push({ ...event, data: Uint8Array.from(bytes) })
  }

  /** Returns the events that are still valid, and forgets all. */
  take(now: number): readonly EarlyEvent[] {
    const events = this.#events.filter((event) => event.expiresAt > now)
    this.#events = []
    this.#bytes = 0
    return events
  }
}
