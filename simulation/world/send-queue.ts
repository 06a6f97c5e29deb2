import { maxChunkBytes } from '../../lib/net/tcp/frame.js'

/** Maximum size of a TCP segment's payload. */
export const segmentBytes = 1_400

/** The chunk size, rounded up to whole segments because TCP doesn't start a new segment for each chunk. */
const alignedChunkBytes = Math.ceil(maxChunkBytes / segmentBytes) * segmentBytes

/** Maximum total size of the small frames in one write, as in `lib/net/tcp/frame-queue.ts`. */
const maxBatchBytes = 256 << 10

/**
 * The size of the kernel's send buffer. Linux bases it on the congestion window, so at 2 Mbit/s with a 100 ms queue it
 * holds about one chunk.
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
  readonly #smallFrames: Uint8Array[] = []
  readonly #largeFrames: Uint8Array[] = []
  /** How many bytes of the first large frame have been written. */
  #largeFrameOffset = 0
  readonly #writtenChunks: Chunk[] = []
  #writtenBytes = 0
  #bytes = 0

  /** The number of queued bytes that don't fit in the kernel's send buffer. */
  get backlogBytes(): number {
    return Math.max(0, this.#bytes - sendBufferBytes)
  }

  /** The next chunk to transmit, or undefined if the queue is empty. */
  get first(): Chunk | undefined {
    return this.#writtenChunks[0]
  }

  add(frame: Uint8Array): void {
    if (frame.length <= maxChunkBytes) this.#smallFrames.push(frame)
    else this.#largeFrames.push(frame)
    this.#bytes += frame.length
    this.#fillSendBuffer()
  }

  /** Removes the first chunk. */
  shift(): void {
    const bytes = this.#writtenChunks.shift()?.bytes ?? 0
    this.#writtenBytes -= bytes
    this.#bytes -= bytes
    this.#fillSendBuffer()
  }

  /** Drops all frames, and returns how many there were. */
  clear(): number {
    this.#largeFrameOffset = this.#writtenBytes = this.#bytes = 0
    const written = this.#writtenChunks.splice(0).filter(({ frame }) => frame !== undefined)
    return written.length + this.#smallFrames.splice(0).length + this.#largeFrames.splice(0).length
  }

  #fillSendBuffer(): void {
    while (this.#writtenBytes <= sendBufferBytes && this.#smallFrames.length + this.#largeFrames.length > 0) {
      const untilBytes = this.#writtenBytes + maxBatchBytes
      while (this.#smallFrames.length > 0 && this.#writtenBytes < untilBytes) {
        const frame = this.#smallFrames.shift() as Uint8Array
        this.#write(frame.length, frame)
      }
      this.#writeLargeChunk()
    }
  }

  #writeLargeChunk(): void {
    const [frame] = this.#largeFrames
    if (frame === undefined) return
    const leftBytes = frame.length - this.#largeFrameOffset
    const isLast = leftBytes <= alignedChunkBytes
    this.#write(Math.min(leftBytes, alignedChunkBytes), isLast ? this.#largeFrames.shift() : undefined)
    this.#largeFrameOffset = isLast ? 0 : this.#largeFrameOffset + alignedChunkBytes
  }

  #write(bytes: number, frame: Uint8Array | undefined): void {
    this.#writtenChunks.push({ bytes, frame })
    this.#writtenBytes += bytes
  }
}
