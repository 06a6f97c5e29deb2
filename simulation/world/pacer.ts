import type { Bottleneck } from './bandwidth.js'
import type { Machine } from './machine.js'
import type { Network } from './network.js'
import { segmentBytes, SendQueue } from './send-queue.js'

/** The size of the IPv4 and TCP headers. */
const segmentHeaderBytes = 40

/** A queued TCP segment, and the bandwidth limits that applied when it was queued. */
interface Segment {
  readonly bytes: number
  readonly sending: Bottleneck | undefined
  readonly receiving: Bottleneck | undefined
}

/** The connection that a {@link Pacer} passes its frames to. */
interface PacedLink {
  /** Whether earlier frames are still waiting for the connection to open, or for a retransmission. */
  isBlocked(): boolean
  /** Called with a frame once its last segment has been transmitted. */
  forward(frame: Uint8Array): void
  /** Called when the backlog has decreased. */
  onBacklogReduced(): void
}

/**
 * Delays the frames in one direction of a connection according to the bandwidth limits. Only one segment is queued at a
 * time, so that connections share the bandwidth equally, and a new limit also applies to frames that are already
 * waiting.
 */
export class Pacer {
  readonly #network: Network
  readonly #from: Machine
  readonly #to: Machine
  readonly #link: PacedLink
  readonly #queue = new SendQueue()
  /** How many bytes of the first chunk have been queued for transmission. */
  #sentBytes = 0
  #segment: Segment | undefined
  #onEmpty: (() => void) | undefined

  constructor(network: Network, from: Machine, to: Machine, link: PacedLink) {
    this.#network = network
    this.#from = from
    this.#to = to
    this.#link = link
  }

  /** Whether a segment is queued for transmission. */
  get isSending(): boolean {
    return this.#segment !== undefined
  }

  /** The number of bytes that are queued in the process, waiting for bandwidth. */
  get backlogBytes(): number {
    return this.#queue.backlogBytes
  }

  add(frame: Uint8Array): void {
    this.#queue.add(frame)
    this.resume()
  }

  /** Calls `then` once all frames have been forwarded. */
  finish(then: () => void): void {
    if (this.#queue.first === undefined) then()
    else this.#onEmpty = then
  }

  /** Drops all frames, and returns how many there were. */
  clear(): number {
    this.#sentBytes = 0
    return this.#queue.clear()
  }

  /**
   * Requeues the current segment if a bandwidth limit has changed. Otherwise, the segment could keep waiting for
   * minutes under the old limit.
   */
  onNetworkChange(): void {
    const segment = this.#segment
    if (segment === undefined) return
    if (segment.sending === this.#from.outboundLimit && segment.receiving === this.#to.inboundLimit) return
    this.#sentBytes = Math.max(0, this.#sentBytes - segment.bytes)
    this.#finishSegment(segment)
  }

  #finishSegment(segment: Segment): void {
    if (this.#segment !== segment) return
    this.#segment = undefined
    this.resume()
  }

  /** Forwards the frames that have been transmitted, and queues the next segment. */
  resume(): void {
    while (!this.isSending && !this.#link.isBlocked()) {
      const chunk = this.#queue.first
      if (chunk === undefined) return this.#onEmpty?.()
      const bytes = Math.min(segmentBytes, chunk.bytes - this.#sentBytes)
      const us = bytes === 0 ? 0 : this.#network.queueUs(this.#from, this.#to, 'stream', bytes + segmentHeaderBytes)
      if (us > 0) {
        this.#sentBytes += bytes
        const segment = (this.#segment = { bytes, sending: this.#from.outboundLimit, receiving: this.#to.inboundLimit })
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
