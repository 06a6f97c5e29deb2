import { maxChunkBytes } from '../../lib/net/tcp/frame.js'

/** Largest TCP segment. */
export const segmentBytes = 1_400

/** A chunk in whole segments, because TCP does not begin a new segment for each. */
const alignedChunkBytes = Math.ceil(maxChunkBytes / segmentBytes) * segmentBytes

/** Most bytes of small frames in one write, as in `lib/net/tcp/frame-queue.ts`. */
const maxBatchBytes = 256 << 10

/** Linux sizes a send buffer by the congestion window. At 2 Mbit/s with a queue of 100 ms, it holds about one chunk. */
const sendBufferBytes = alignedChunkBytes

/** A small frame, or a part of a large one. */
export interface Chunk {
  readonly bytes: number
  /** The frame that this chunk completes. */
  readonly frame: Uint8Array | undefined
}

/**
 * Orders the frames of a narrow connection as the real transport does. Each write has the small frames that wait, and
 * then one chunk of a large frame. It begins when the kernel has taken the previous write, and fixes the order.
 */
export class SendQueue {
  readonly #small: Uint8Array[] = []
  readonly #large: Uint8Array[] = []
  /** Bytes of the first large frame that are written. */
  #largeFrameOffset = 0
  readonly #written: Chunk[] = []
  #writtenBytes = 0
  #bytes = 0

  /** Bytes beyond the kernel's send buffer. */
  get backlogBytes(): number {
    return Math.max(0, this.#bytes - sendBufferBytes)
  }

  /** The chunk that leaves next. Undefined: the queue is empty. */
  get first(): Chunk | undefined {
    return this.#written[0]
  }

  add(frame: Uint8Array): void {
    if (frame.length <= maxChunkBytes) this.#small.push(frame)
    else this.#large.push(frame)
    this.#bytes += frame.length
    this.#fill()
  }

  /** Removes the first chunk. */
  shift(): void {
    const bytes = this.#written.shift()?.bytes ?? 0
    this.#writtenBytes -= bytes
    this.#bytes -= bytes
    this.#fill()
  }

  /** Drops all frames, and returns their number. */
  clear(): number {
    this.#largeFrameOffset = this.#writtenBytes = this.#bytes = 0
    const written = this.#written.splice(0).filter(({ frame }) => frame !== undefined)
    return written.length + this.#small.splice(0).length + this.#large.splice(0).length
  }

  #fill(): void {
    while (this.#writtenBytes <= sendBufferBytes && this.#small.length + this.#large.length > 0) {
      const untilBytes = this.#writtenBytes + maxBatchBytes
      while (this.#small.length > 0 && this.#writtenBytes < untilBytes) {
        const frame = this.#small.shift() as Uint8Array
        this.#write(frame.length, frame)
      }
      this.#writeLargeChunk()
    }
  }

  #writeLargeChunk(): void {
    const [frame] = this.#large
    if (frame === undefined) return
    const leftBytes = frame.length - this.#largeFrameOffset
    const isLast = leftBytes <= alignedChunkBytes
    this.#write(Math.min(leftBytes, alignedChunkBytes), isLast ? this.#large.shift() : undefined)
    this.#largeFrameOffset = isLast ? 0 : this.#largeFrameOffset + alignedChunkBytes
  }

  #write(bytes: number, frame: Uint8Array | undefined): void {
    this.#written.push({ bytes, frame })
    this.#writtenBytes += bytes
  }
}
