import {
  bulkBit,
  type FrameChunk,
  chunkBytes,
  maxChunkBytes,
  compressChunk,
  encodeChunks,
  moreChunksBit,
  headerBytes,
} from './frame.js'

/** A batch for one socket write stops taking more small frames when it reaches this size. */
const maxBatchBytes = 256 * 1024

/** The data for one socket write. */
export interface Batch {
  readonly buffers: readonly Uint8Array[]
  /** The total size before compression. */
  readonly bytes: number
  /** The part of `bytes` that was compressed. */
  readonly compressedBytes: number
  /** The number of bytes that compression saved. */
  readonly savedBytes: number
  /** The number of frames whose last byte is in this batch. */
  readonly frames: number
}

interface QueuedChunk extends FrameChunk {
  readonly mayCompress: boolean
}

interface BulkFrame {
  readonly parts: readonly Uint8Array[]
  readonly bytes: number
  readonly mayCompress: boolean
}

/**
 * The frames waiting to be sent to one peer. Small frames and bulk frames (over 64 KiB) have separate queues, and a
 * batch takes the small frames first, followed by a single chunk of a bulk frame. The caller must limit the queue's
 * size by checking `bytes`.
 *
 * Frames are compressed only when they are dequeued, because after a reconnect, the peer may be running an earlier
 * release without compression.
 */
export class FrameQueue {
  /** Bytes to send, headers included. */
  bytes = 0
  /**
   * Running totals of the small and bulk frames that were dequeued or dropped. `#dequeuedBeforeBatch` excludes the
   * latest batch, and `#dequeued` includes it.
   */
  readonly #dequeuedBeforeBatch = { small: 0, bulk: 0 }
  readonly #dequeued = { small: 0, bulk: 0 }
  #smallFrames: QueuedChunk[] = []
  /** Index of the first small frame still to be sent. */
  #nextSmallIndex = 0
  #bulkFrames: BulkFrame[] = []
  /** Progress of the first bulk frame: bytes sent, the next part, and the offset in that part. */
  #bulkCursor = { sent: 0, part: 0, at: 0 }

  /** Appends a frame. Its parts are not copied and must not change. */
  add(parts: readonly Uint8Array[], mayCompress = false): void {
    let bytes = 0
    for (const part of parts) bytes += part.length
    if (bytes <= maxChunkBytes) this.#smallFrames.push({ header: bytes, parts, mayCompress })
    else this.#bulkFrames.push({ parts, bytes, mayCompress })
    this.bytes += wireBytes(bytes)
  }

  /** Number of frames to send. */
  get frames(): number {
    return this.#smallFrames.length - this.#nextSmallIndex + this.#bulkFrames.length
  }

  /**
   * Returns a function that checks whether any currently queued frame is still in the queue, or in a batch that is
   * being written.
   */
  mark(): (isWriting: boolean) => boolean {
    const small = this.#dequeued.small + this.#smallFrames.length - this.#nextSmallIndex
    const bulk = this.#dequeued.bulk + this.#bulkFrames.length
    return (isWriting) => {
      const dequeued = isWriting ? this.#dequeuedBeforeBatch : this.#dequeued
      return dequeued.small < small || dequeued.bulk < bulk
    }
  }

  /** Removes and returns the next batch; undefined if the queue is empty. */
  take(allowsCompression = false): Batch | undefined {
    const chunks: QueuedChunk[] = []
    let bytes = 0
    let frames = 0
    while (this.#nextSmallIndex < this.#smallFrames.length && bytes < maxBatchBytes) {
      const chunk = this.#smallFrames[this.#nextSmallIndex++]!
      bytes += headerBytes + chunkBytes(chunk)
      frames++
      chunks.push(chunk)
    }
    this.#dequeuedBeforeBatch.small = this.#dequeued.small
    this.#dequeuedBeforeBatch.bulk = this.#dequeued.bulk
    this.#dequeued.small += frames
    this.#compact()
    const first = this.#bulkFrames[0]
    if (first !== undefined) {
      const chunk = this.#nextBulkChunk(first)
      bytes += headerBytes + chunkBytes(chunk)
      chunks.push(chunk)
      if (this.#bulkCursor.sent === first.bytes) {
        frames++
        this.#dequeued.bulk++
        this.#bulkFrames.shift()
        this.#bulkCursor = { sent: 0, part: 0, at: 0 }
      }
    }
    if (chunks.length === 0) return undefined
    this.bytes -= bytes
    if (allowsCompression) return { ...encodeCompressed(chunks), bytes, frames }
    return { buffers: encodeChunks(chunks), bytes, compressedBytes: 0, savedBytes: 0, frames }
  }

  /** Restarts a partly sent bulk frame from its beginning, for a new connection. */
  rewind(): void {
    const sent = this.#bulkCursor.sent
    this.bytes += sent + headerBytes * (sent / maxChunkBytes)
    this.#bulkCursor = { sent: 0, part: 0, at: 0 }
  }

  /** Moves all frames to the end of another queue. */
  moveTo(other: FrameQueue): void {
    this.rewind()
    for (let i = this.#nextSmallIndex; i < this.#smallFrames.length; i++) other.#smallFrames.push(this.#smallFrames[i]!)
    for (const frame of this.#bulkFrames) other.#bulkFrames.push(frame)
    other.bytes += this.bytes
    this.clear()
  }

  /** Drops all frames, and returns their number. */
  clear(): number {
    const frames = this.frames
    this.#dequeuedBeforeBatch.small = this.#dequeued.small += frames - this.#bulkFrames.length
    this.#dequeuedBeforeBatch.bulk = this.#dequeued.bulk += this.#bulkFrames.length
    this.#smallFrames = []
    this.#nextSmallIndex = 0
    this.#bulkFrames = []
    this.#bulkCursor = { sent: 0, part: 0, at: 0 }
    this.bytes = 0
    return frames
  }

  /** Removes sent frames from the array, but only once there are many, because removing them copies the rest. */
  #compact(): void {
    if (this.#nextSmallIndex === this.#smallFrames.length) this.#smallFrames = []
    else if (this.#nextSmallIndex < 1_024 || this.#nextSmallIndex * 2 < this.#smallFrames.length) return
    else this.#smallFrames.splice(0, this.#nextSmallIndex)
    this.#nextSmallIndex = 0
  }

  #nextBulkChunk(frame: BulkFrame): QueuedChunk {
    const cursor = this.#bulkCursor
    const length = Math.min(maxChunkBytes, frame.bytes - cursor.sent)
    const parts: Uint8Array[] = []
    for (let missing = length; missing > 0;) {
      const part = frame.parts[cursor.part]!
      const piece = part.subarray(cursor.at, cursor.at + missing)
      parts.push(piece)
      missing -= piece.length
      cursor.at += piece.length
      if (cursor.at === part.length) {
        cursor.part++
        cursor.at = 0
      }
    }
    cursor.sent += length
    const more = cursor.sent < frame.bytes ? moreChunksBit : 0
    return { header: bulkBit + more + length, parts, mayCompress: frame.mayCompress }
  }
}

function encodeCompressed(chunks: readonly QueuedChunk[]): Omit<Batch, 'bytes' | 'frames'> {
  let compressedBytes = 0
  let savedBytes = 0
  const outgoing = chunks.map((chunk) => {
    const compressed = chunk.mayCompress ? compressChunk(chunk) : undefined
    if (compressed === undefined) return chunk
    compressedBytes += chunkBytes(chunk)
    savedBytes += chunkBytes(chunk) - chunkBytes(compressed)
    return compressed
  })
  return { buffers: encodeChunks(outgoing), compressedBytes, savedBytes }
}

function wireBytes(frameBytes: number): number {
  return frameBytes + headerBytes * Math.max(1, Math.ceil(frameBytes / maxChunkBytes))
}
