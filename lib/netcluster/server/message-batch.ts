import { bulkBit, type FrameChunk, maxChunkBytes, encodeChunks, moreChunksBit } from '../../net/tcp/frame.js'

/** A destination for messages: either an agent's connection or the network. */
export interface BatchTarget {
  /** Sends a batch, and retains it until it has been sent. */
  deliver(batch: MessageBatch): void
}

/**
 * A reference-counted batch of messages that arrived together, encoded once for all receivers. When the last receiver
 * releases it, the batch is considered delivered, and its sender gets an acknowledgment.
 */
export class MessageBatch {
  /** The frames, encoded for the wire. */
  readonly buffers: readonly Uint8Array[]
  readonly bytes: number
  /** The number of messages in the batch. */
  readonly messages: number
  readonly #onDelivered: () => void
  #references = 1

  constructor(frames: readonly Uint8Array[], onDelivered: () => void) {
    this.buffers = encodeFrames(frames)
    this.bytes = this.buffers.reduce((sum, buffer) => sum + buffer.length, 0)
    this.messages = frames.length
    this.#onDelivered = onDelivered
  }

  /** Adds a reference. */
  retain(): this {
    this.#references++
    return this
  }

  /** Removes a reference. The creator holds the first one, and releases it after passing the batch to all receivers. */
  release(): void {
    if (--this.#references === 0) this.#onDelivered()
  }
}

/** Encodes frames for the wire. */
export function encodeFrames(frames: readonly Uint8Array[]): Uint8Array[] {
  return encodeChunks(frames.flatMap(splitIntoChunks))
}

function splitIntoChunks(frame: Uint8Array): FrameChunk | FrameChunk[] {
  if (frame.length <= maxChunkBytes) return { header: frame.length, parts: [frame] }
  const chunks: FrameChunk[] = []
  for (let at = 0; at < frame.length; at += maxChunkBytes) {
    const part = frame.subarray(at, at + maxChunkBytes)
    const more = at + part.length < frame.length ? moreChunksBit : 0
    chunks.push({ header: bulkBit + more + part.length, parts: [part] })
  }
  return chunks
}
