import type { Clock } from '../common/time/clock.js'

/** The frames of one peer stop waiting at this size. */
const bytesMax = 1 << 20

interface Parts {
  readonly clock: Clock
  /** Until when the frames of a peer wait. That can end early, but is never extended. */
  waitUntil(peer: string): number
  deliver(frame: Uint8Array, from: string): void
}

interface Line {
  readonly frames: Uint8Array[]
  bytes: number
  cancel(): void
}

/**
 * Keeps calls and other frames behind the writes that their sender has offered before them. A pull takes round trips,
 * so the first call to a new worker would overtake what its caller wrote long ago. See `Pulls.framesWaitUntil`.
 */
export class WaitingFrames {
  readonly #parts: Parts
  /** By name of the sender. Bounded by the connections. */
  readonly #lines = new Map<string, Line>()

  constructor(parts: Parts) {
    this.#parts = parts
  }

  /** Delivers a frame, now or later. Those of one peer keep their order. */
  add(frame: Uint8Array, from: string): void {
    const line = this.#lines.get(from) ?? this.#open(from)
    if (line === undefined) return this.#parts.deliver(frame, from)
    line.frames.push(frame)
    line.bytes += frame.length
    if (line.bytes >= bytesMax) this.release(from)
  }

  #open(peer: string): Line | undefined {
    const waitMs = this.#waitMs(peer)
    if (waitMs <= 0) return undefined
    const line = { frames: [], bytes: 0, cancel: this.#parts.clock.after(Math.ceil(waitMs), () => this.release(peer)) }
    this.#lines.set(peer, line)
    return line
  }

  #waitMs(peer: string): number {
    const until = this.#parts.waitUntil(peer)
    return until === -Infinity ? 0 : until - this.#parts.clock.now()
  }

  /** Delivers the frames whose wait has ended early. */
  check(): void {
    if (this.#lines.size === 0) return
    for (const peer of this.#lines.keys()) if (this.#waitMs(peer) <= 0) this.release(peer)
  }

  /** Delivers the frames of a peer at once. */
  release(peer: string): void {
    const line = this.#lines.get(peer)
    if (line === undefined) return
    this.#lines.delete(peer)
    line.cancel()
    for (const frame of line.frames) this.#parts.deliver(frame, peer)
  }

  clear(): void {
    for (const line of this.#lines.values()) line.cancel()
    this.#lines.clear()
  }
}
