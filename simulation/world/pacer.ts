import type { Bottleneck } from './bandwidth.js'
import type { Machine } from './machine.js'
import type { Network } from './network.js'
import { segmentBytes, SendQueue } from './send-queue.js'

/** Headers of IPv4 and TCP. */
const segmentHeaderBytes = 40

/** A queued segment, and the limits that it waits for. */
interface Segment {
  readonly bytes: number
  readonly sending: Bottleneck | undefined
  readonly receiving: Bottleneck | undefined
}

/** The connection that a {@link Pacer} feeds. */
interface PacedLink {
  /** Whether earlier frames still wait for a dial or a retransmission. */
  isBlocked(): boolean
  /** Takes a frame whose last segment has passed. */
  forward(frame: Uint8Array): void
  /** Called when the backlog has fallen. */
  onBacklogReduced(): void
}

/**
 * Holds the frames of one direction of a connection until the bandwidth has carried them. Only one segment is queued at
 * a time, so connections share a bandwidth equally, and a new limit applies to the frames that wait.
 */
export class Pacer {
  readonly #network: Network
  readonly #from: Machine
  readonly #to: Machine
  readonly #link: PacedLink
  readonly #queue = new SendQueue()
  /** Bytes of the first chunk that were queued. */
  #sentBytes = 0
  #segment: Segment | undefined
  #onEmpty: (() => void) | undefined

  constructor(network: Network, from: Machine, to: Machine, link: PacedLink) {
    this.#network = network
    this.#from = from
    this.#to = to
    this.#link = link
  }

  /** Whether a segment is queued. */
  get isSending(): boolean {
    return this.#segment !== undefined
  }

  /** Bytes that wait in the process for the bandwidth. */
  get backlogBytes(): number {
    return this.#queue.backlogBytes
  }

  add(frame: Uint8Array): void {
    this.#queue.add(frame)
    this.resume()
  }

  /** Calls `then` once all frames are forwarded. */
  finish(then: () => void): void {
    if (this.#queue.first === undefined) then()
    else this.#onEmpty = then
  }

  /** Drops all frames, and returns their number. */
  clear(): number {
    this.#sentBytes = 0
    return this.#queue.clear()
  }

  /** Queues the segment anew if a limit has changed. Under the former one, it could wait for minutes. */
  networkChanged(): void {
    const segment = this.#segment
    if (segment === undefined) return
    if (segment.sending === this.#from.sending && segment.receiving === this.#to.receiving) return
    this.#sentBytes = Math.max(0, this.#sentBytes - segment.bytes)
    this.#finishSegment(segment)
  }

  #finishSegment(segment: Segment): void {
    if (this.#segment !== segment) return
    this.#segment = undefined
    this.resume()
  }

  /** Forwards the frames that have passed, and queues the next segment. */
  resume(): void {
    while (!this.isSending && !this.#link.isBlocked()) {
      const chunk = this.#queue.first
      if (chunk === undefined) return this.#onEmpty?.()
      const bytes = Math.min(segmentBytes, chunk.bytes - this.#sentBytes)
      const us = bytes === 0 ? 0 : this.#network.queueUs(this.#from, this.#to, 'stream', bytes + segmentHeaderBytes)
      if (us > 0) {
        this.#sentBytes += bytes
        const segment = (this.#segment = { bytes, sending: this.#from.sending, receiving: this.#to.receiving })
        this.#network.time.after(us, { run: () => this.#finishSegment(segment) })
      } else {
        this.#sentBytes = 0
        this.#queue.shift()
        if (chunk.frame !== undefined) this.#link.forward(chunk.frame)
        this.#link.onBacklogReduced()
      }
    }
  }
}
