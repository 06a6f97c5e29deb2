/** Fuzz targets for the frame decoder, with and without compression. */
import assert from 'node:assert/strict'
import { updateChecksum, initialChecksum } from '../../lib/common/pure/hash.js'
import { seededRandom } from '../../lib/common/pure/random.js'
import {
  bulkBit,
  maxChunkBytes,
  encodeAcks,
  endOfStream,
  FrameDecoder,
  moreChunksBit,
} from '../../lib/net/tcp/frame.js'
import { chunk, compressedChunk, compressedZeros } from '../fixtures/chunks.js'

interface Settings {
  readonly limitBytes: number
  readonly allowsCompression: boolean
}

interface Decoded {
  readonly frames: readonly (Uint8Array | 'end' | 'ack')[]
  readonly savedBytes: number
  /**
   * The reason if the stream was rejected. Otherwise, true if the last frame is incomplete and false if it is complete.
   */
  readonly outcome: string | boolean
}

/**
 * Decodes a stream in pieces, and checks the decoder's memory limits after each piece. `nextSize` returns the size of
 * the next piece.
 */
function decode(bytes: Uint8Array, { limitBytes, allowsCompression }: Settings, nextSize: () => number): Decoded {
  const frames: Decoded['frames'][number][] = []
  let deliveredBytes = 0
  const deliver = (frame: Uint8Array): void => {
    assert.ok(frame.length <= limitBytes, 'a frame exceeds limitBytes')
    deliveredBytes += frame.length
    frames.push(Buffer.from(frame))
  }
  const record = (signal: 'end' | 'ack') => () => frames.push(signal)
  const decoder = new FrameDecoder(limitBytes, deliver, record('end'), record('ack'))
  decoder.allowsCompression = allowsCompression
  // The buffer for an incomplete chunk starts at 1 KiB and grows by doubling.
  const factor = allowsCompression ? 8 : 2
  let reason: string | undefined
  for (let at = 0; at < bytes.length && reason === undefined;) {
    const piece = bytes.subarray(at, at + nextSize())
    const { savedBytes } = decoder
    at += piece.length
    reason = decoder.push(piece)?.reason
    assert.ok(decoder.bufferedBytes <= limitBytes + maxChunkBytes, 'holds more than a frame and a chunk')
    assert.ok(deliveredBytes + decoder.bufferedBytes <= factor * at + 1_024, 'the input expands too much')
    assert.ok(decoder.savedBytes >= savedBytes, 'savedBytes decreased')
  }
  const usedCompression = decoder.savedBytes > 0 || frames.includes('ack')
  assert.ok(allowsCompression || !usedCompression, 'accepted compression without negotiation')
  return { frames, savedBytes: decoder.savedBytes, outcome: reason ?? decoder.hasPartialFrame }
}

/** Checks that the result doesn't depend on where the stream is split, and returns it. */
function decodeInPieces(bytes: Uint8Array, settings: Settings): Decoded {
  // Seed the random generator from the input, so that a saved input always reproduces its failure.
  const random = seededRandom(updateChecksum(initialChecksum, bytes) >>> 0)
  const fixed = [1, 7, 1_000].filter((size) => size * 20_000 > bytes.length).map((size) => () => size)
  const whole = decode(bytes, settings, () => bytes.length)
  for (const nextSize of [...fixed, () => 1 + random.below(2 ** random.below(14))]) {
    assert.deepEqual(decode(bytes, settings, nextSize), whole, 'the result depends on where the stream is split')
  }
  return whole
}

const plain = (text: string, flags = 0): Buffer => chunk(flags, Buffer.from(text))

export function plainStreams(): Uint8Array[] {
  return [
    Buffer.concat([plain('abc'), plain(''), plain('x')]),
    Buffer.concat([chunk(bulkBit + moreChunksBit, Buffer.alloc(maxChunkBytes)), plain('hi'), plain('12345', bulkBit)]),
    endOfStream,
  ]
}

export function readPlainStream(bytes: Uint8Array): void {
  decodeInPieces(bytes, { limitBytes: 100_000, allowsCompression: false })
}

const limits = [100_000, 3_000, maxChunkBytes + 3_000]
const bulkStart = compressedZeros(maxChunkBytes, maxChunkBytes / 8, bulkBit + moreChunksBit)

function input(limit: number, startsBulk: 0 | 1, ...chunks: Uint8Array[]): Buffer {
  return Buffer.concat([Uint8Array.of(limit, startsBulk), ...chunks])
}

/**
 * Returns valid inputs for {@link readCompressedStream}. Every frame fits within the size limit that its input selects,
 * and some reach that limit exactly.
 */
export function compressedStreams(): Uint8Array[] {
  const random = seededRandom(1)
  const text = (bytes: number, flags = 0): Buffer => {
    const words = Array.from({ length: bytes / 4 }, () => `k${random.below(100)} `.padStart(4))
    return compressedChunk(flags, Buffer.from(words.join('')))
  }
  const padded = compressedZeros(3_000, 375)
  return [
    input(0, 0, text(2_048)),
    input(0, 0, compressedZeros(2_048, 2_048)),
    input(0, 0, compressedZeros(32_000, 4_000)),
    input(0, 0, plain('abc'), padded, plain(''), text(4_000), text(2_048, bulkBit), endOfStream),
    input(1, 0, padded, text(3_000), plain('x')),
    input(0, 1, plain('hi'), encodeAcks(2), padded, text(4_000, bulkBit)),
    input(0, 1, padded, plain('12345', bulkBit)),
    input(2, 1, compressedZeros(3_000, 375, bulkBit)),
  ]
}

/**
 * Returns inputs that exceed a decoder limit by one byte. Mutation rarely finds these, because they have to be valid
 * Brotli.
 */
export function outOfBoundsStreams(): Uint8Array[] {
  return [
    input(0, 0, compressedZeros(8_001, 1_000)),
    input(0, 0, compressedZeros(2_048, 2_049)),
    input(1, 0, compressedZeros(3_001, 400)),
    input(2, 1, compressedZeros(3_001, 400, bulkBit)),
  ]
}

/**
 * Decodes a fuzz input. The first byte selects `limitBytes`. The second byte selects whether to prepend the first chunk
 * of a multi-chunk frame, because mutated inputs are too short to contain a full chunk. The remaining bytes are the
 * stream.
 */
export function readCompressedStream(input: Uint8Array): Decoded {
  const [limit = 0, startsBulk = 0] = input
  const stream = Buffer.concat([...(startsBulk % 2 === 1 ? [bulkStart] : []), input.subarray(2)])
  return decodeInPieces(stream, { limitBytes: limits[limit % limits.length]!, allowsCompression: true })
}
