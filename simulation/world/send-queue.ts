import { maxChunkBytes } from '../../lib/net/tcp/frame.js'

/** Maximum size of a TCP segment's payload. */
export const segmentBytes = 1_400

/** The chunk size, rounded up to whole segments because TCP doesn't start a new segment for each chunk. */
const alignedChunkBytes = Math.ceil(maxChunkBytes / segmentBytes) * segmentBytes

/** Maximum total size of the small frames in one write, as in `lib/net/tcp/frame-queue.ts`. */
const maxBatchBytes = 256 << 10

/**
 * Linux sizes a send buffer based on the congestion window. At 2 Mbit/s with a 100 ms queue, it holds about one chunk.
 */
const sendBufferBytes = alignedChunkBytes

/** A small frame, or a part of a large one. */
export interface Chunk {
  readonly bytes: number
  /** The frame, if this chunk is its last part. */
  readonly frame: Uint8Array | undefined
}

/**
 * Orders the frames on a throttled connection the way the real transport does. Each write contains the waiting small
 * frames, followed by one chunk of a large frame. A write starts once the kernel has accepted the previous one, and its
 * contents can't be reordered after that.
 */
export class SendQueue {
  readonly #small: Uint8Array[] = []
  readonly #large: Uint8Array[] = []
  /** How many bytes of the first large frame have been written. */
  #largeFrameOffset = 0
  readonly #written: Chunk[] = []
  #writtenBytes = 0
  #bytes = 0

  /** The number of queued bytes that don't fit in the kernel's send buffer. */
  get backlogBytes(): number {
    return Math.max(0, this.#bytes - sendBufferBytes)
  }

  /** The next chunk to transmit, or undefined if the queue is empty. */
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

  /** Drops all frames, and returns how many there were. */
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
