import { brotliCompressSync } from 'node:zlib'
import fc from 'fast-check'
import t from 'tap'
import { compress, decompress, negotiateCompression } from '../../../lib/net/tcp/compression.js'
import {
  bulkBit,
  maxChunkBytes,
  encodeAcks,
  encodeChunks,
  FrameDecoder,
  moreChunksBit,
} from '../../../lib/net/tcp/frame.js'
import { FrameQueue } from '../../../lib/net/tcp/frame-queue.js'
import { assertProperty } from '../../fixtures/holds.js'
import { logText, noise } from '../fixtures/compressible.js'

const compressedBit = 0x2000_0000
const compressed = (bytes: Buffer): Uint8Array | undefined => compress([bytes], bytes.length)

/** Returns a compressed payload that decompresses to `plainBytes` zeros and is padded to `payloadBytes` bytes. */
function payloadOf(plainBytes: number, payloadBytes: number): Buffer {
  const brotli = brotliCompressSync(Buffer.alloc(plainBytes))
  return Buffer.concat([Buffer.of(0, brotli.length), brotli], payloadBytes)
}

function wireOf(queue: FrameQueue, allowsCompression = true): Buffer {
  const buffers: Uint8Array[] = []
  while (queue.frames > 0) buffers.push(...queue.take(allowsCompression)!.buffers)
  return Buffer.concat(buffers)
}

function queueOf(frame: Buffer, mayCompress = true): FrameQueue {
  const queue = new FrameQueue()
  queue.add([frame.subarray(0, 5), frame.subarray(5)], mayCompress)
  return queue
}

function decoderOf(limitBytes = 1 << 20, allowsCompression = true) {
  const received = { frames: [] as Buffer[], acks: 0 }
  const onFrame = (bytes: Uint8Array): unknown => received.frames.push(Buffer.from(bytes))
  const decoder = new FrameDecoder(limitBytes, onFrame, undefined, () => received.acks++)
  return { received, decoder: Object.assign(decoder, { allowsCompression }) }
}

t.test('a connection is compressed if one side enables compression and neither disables it', async (t) => {
  const values = [false, undefined, true]
  t.strictSame(
    values.map((local) => values.map((remote) => negotiateCompression(local, remote))),
    [
      [false, false, false],
      [false, false, true],
      [false, true, true],
    ],
  )
})

t.test('chunks below 2 KiB are sent uncompressed', async (t) => {
  t.equal(compressed(Buffer.alloc(2_047)), undefined)
  t.strictSame(decompress(compressed(Buffer.alloc(2_048))!, maxChunkBytes), Buffer.alloc(2_048))
})

t.test('a chunk is compressed only if that saves at least an eighth of its size', async (t) => {
  const withZeros = (zeros: number): Buffer => Buffer.concat([noise(32_000 - zeros)], 32_000)
  t.equal(compressed(withZeros(0)), undefined)
  t.equal(compressed(withZeros(3_500)), undefined)
  t.ok(compressed(withZeros(4_500))!.length <= 28_000)
})

t.test('a payload is padded to keep its compression ratio at or below 8:1', async (t) => {
  t.equal(compressed(Buffer.alloc(maxChunkBytes))?.length, maxChunkBytes / 8)
  t.equal(compressed(Buffer.alloc(8_001))?.length, 1_001)
})

t.test('decompress() enforces the limits on decompressed size and compression ratio exactly', async (t) => {
  for (const [accepted, rejected, code, reason] of [
    [[8_000, 1_000], [8_001, 1_000], 'size', 'of 1000 bytes expands to more than 8000'],
    [[65_536, 9_000], [65_537, 9_000], 'size', 'of 9000 bytes expands to more than 65536'],
    [[2_048, 300], [2_047, 300], 'malformed', 'of 300 bytes expands to only 2047'],
    [[3_000, 3_000], [2_999, 3_000], 'malformed', 'of 3000 bytes expands to only 2999'],
  ] as const) {
    t.strictSame(decompress(payloadOf(...accepted), maxChunkBytes), Buffer.alloc(accepted[0]))
    t.strictSame(decompress(payloadOf(...rejected), maxChunkBytes), { code, reason: `compressed chunk ${reason}` })
  }
})

t.test('a truncated or corrupt payload is rejected', async (t) => {
  const payload = Buffer.from(compressed(Buffer.from(logText(10_000)))!)
  for (const length of [0, 1, 2, payload.length - 1]) {
    t.match(decompress(payload.subarray(0, length), maxChunkBytes), { code: 'malformed', reason: /^truncated/ })
  }
  payload.writeUInt16BE(payload.length - 3)
  for (const corrupt of [payload, Buffer.alloc(300), Buffer.concat([Buffer.of(1, 0), Buffer.alloc(256, 0xff)])]) {
    t.match(decompress(corrupt, maxChunkBytes), { code: 'malformed', reason: /^corrupt/ })
  }
})

t.test('a frame with compressed and uncompressed chunks is decoded however the stream is split', async () => {
  const sources = [noise(2 * maxChunkBytes), Buffer.alloc(2 * maxChunkBytes), Buffer.from(logText(2 * maxChunkBytes))]
  const stretch = fc.tuple(fc.nat(2), fc.nat(2 * maxChunkBytes)).map(([i, bytes]) => sources[i]!.subarray(0, bytes))
  const frames = fc.array(stretch, { minLength: 1, maxLength: 3 }).map((stretches) => Buffer.concat(stretches))
  assertProperty(
    fc.property(frames, fc.integer({ min: 3, max: 90_000 }), (frame, step) => {
      const queue = queueOf(frame)
      const plainBytes = queue.bytes
      const wire = wireOf(queue)
      const { received, decoder } = decoderOf(frame.length)
      for (let at = 0; at < wire.length; at += step) if (decoder.push(wire.subarray(at, at + step))) return false
      const isIntact = received.frames.length === 1 && frame.equals(received.frames[0]!) && !decoder.hasPartialFrame
      return isIntact && decoder.savedBytes === plainBytes - wire.length && 8 * wire.length >= frame.length
    }),
  )
})

t.test('a frame is compressed only if both the frame and the connection allow it', async (t) => {
  for (const bytes of [10_000, 200_000]) {
    const frame = Buffer.from(logText(bytes))
    const plain = wireOf(queueOf(frame, false), false)
    t.ok(wireOf(queueOf(frame, false), true).equals(plain))
    t.ok(wireOf(queueOf(frame, true), false).equals(plain))
    t.ok(wireOf(queueOf(frame, true), true).length < plain.length / 2)
  }
})

t.test('the backlog is measured in uncompressed bytes', async (t) => {
  const queue = queueOf(Buffer.alloc(8_000))
  t.equal(queue.bytes, 8_004)
  t.match(queue.take(true), { bytes: 8_004, compressedBytes: 8_000, savedBytes: 7_000 })
  t.equal(queue.bytes, 0)
})

t.test('frame and chunk size limits apply to the decompressed data', async (t) => {
  const frame = Buffer.alloc(100_001)
  t.equal(decoderOf(100_001).decoder.push(wireOf(queueOf(frame))), undefined)
  t.match(decoderOf(100_000).decoder.push(wireOf(queueOf(frame))), { code: 'size', reason: /^frame of more/ })
  const short = { header: bulkBit + moreChunksBit + compressedBit + 8_192, parts: [payloadOf(60_000, 8_192)] }
  t.match(decoderOf().decoder.push(Buffer.concat(encodeChunks([short]))), { reason: /partial chunk/ })
})

t.test('acknowledgments can arrive between the chunks of a frame', async (t) => {
  const frame = Buffer.from(logText(100_000))
  const queue = queueOf(frame)
  const { received, decoder } = decoderOf()
  t.equal(decoder.push(Buffer.concat([...queue.take(true)!.buffers, encodeAcks(3), wireOf(queue)])), undefined)
  t.strictSame(received, { frames: [frame], acks: 3 })
})

t.test('compressed chunks and acknowledgments are rejected unless compression was negotiated', async (t) => {
  for (const bytes of [wireOf(queueOf(Buffer.alloc(10_000))), encodeAcks(1)]) {
    const { received, decoder } = decoderOf(1 << 20, false)
    t.strictSame(decoder.push(bytes), { code: 'malformed', reason: 'unexpected compressed chunk' })
    t.strictSame(received, { frames: [], acks: 0 })
  }
})
