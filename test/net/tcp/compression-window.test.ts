import { once } from 'node:events'
import { connect } from 'node:net'
import t, { type Test } from 'tap'
import type { SocketLimits } from '../../../lib/net/limits.js'
import { SocketTransport } from '../../../lib/net/sockets.js'
import { bytesPerAck, CompressionWindow, maxUnackedBytes } from '../../../lib/net/tcp/compression-window.js'
import { encodeAcks, FrameDecoder } from '../../../lib/net/tcp/frame.js'
import { encodeHello } from '../../../lib/net/tcp/hello.js'
import { preamble } from '../../../lib/net/tcp/sniff.js'
import { until } from '../../fixtures/until.js'
import { RecordingTransport } from '../fixtures/recording-transport.js'

/** Compression shrinks this frame to an eighth of its size. */
const frame = Buffer.alloc(3 * maxUnackedBytes)

async function open(t: Test, limits: Partial<SocketLimits> = {}): Promise<RecordingTransport<SocketTransport>> {
  const recording = await new RecordingTransport(new SocketTransport(limits)).open({ compress: true })
  t.teardown(() => recording.transport.close(0))
  return recording
}

/** Connects a fake peer that reads all frames but sends no acknowledgments. Every such peer has the same name. */
async function connectReader(t: Test, port: number, instance: string, compress: boolean) {
  const name = '127.0.0.1:1'
  const socket = connect(port, '127.0.0.1').on('error', () => undefined)
  t.teardown(() => socket.destroy())
  socket.write(encodeHello({ instance, serial: 1, cluster: 'test', name, compress }))
  const frames: Uint8Array[] = []
  const errors: unknown[] = []
  const decoder = new FrameDecoder(frame.length, (bytes) => frames.push(bytes))
  decoder.allowsCompression = compress
  await once(socket, 'readable')
  socket.read(preamble.length)
  socket.on('data', (bytes: Buffer) => errors.push(...[decoder.push(bytes)].filter(Boolean)))
  await until(() => frames.length === 1)
  frames.length = 0
  return { name, socket, decoder, frames, errors }
}

t.test('the window is full at maxUnackedBytes, and acknowledgments reopen it', async (t) => {
  const window = new CompressionWindow()
  window.recordSent(maxUnackedBytes - 1)
  t.notOk(window.isFull)
  window.recordSent(1)
  t.ok(window.isFull)
  window.recordSent(bytesPerAck)
  t.strictSame([window.handleAck(), window.handleAck(), window.handleAck()], [false, true, false])
})

t.test("extra acknowledgments don't enlarge the window", async (t) => {
  const window = new CompressionWindow()
  window.handleAck()
  window.recordSent(maxUnackedBytes)
  t.ok(window.isFull)
})

t.test('the receiver sends one acknowledgment per bytesPerAck bytes, regardless of read sizes', async (t) => {
  const window = new CompressionWindow()
  const reads = [bytesPerAck - 1, 1, 2.5 * bytesPerAck, 0.5 * bytesPerAck]
  t.strictSame(
    reads.map((bytes) => window.recordReceived(bytes)),
    [0, 1, 2, 1],
  )
})

t.test('a sender with a full window waits for acknowledgments, then reports the peer as unresponsive', async (t) => {
  const sender = await open(t, { pingAfterMs: 20, sweepIntervalMs: 10 })
  const reader = await connectReader(t, sender.port, '00000000000000aa', true)
  sender.transport.sendFrame(reader.name, [frame], true)
  for (const limit of [maxUnackedBytes, maxUnackedBytes + bytesPerAck]) {
    await until(() => reader.decoder.decompressedBytes >= limit)
    // Any frame, even an empty one, tells the sender that this peer is responsive. After that, only the full window can
    // cause the next `unanswered` event.
    reader.socket.write(Buffer.alloc(4))
    await sender.until('frame')
    sender.events.length = 0
    await sender.until('unanswered')
    t.equal(sender.transport.traffic.savedBytesOut, (limit * 7) / 8)
    reader.socket.write(encodeAcks(1))
  }
})

t.test('two peers that fill their send windows at the same time do not deadlock', async (t) => {
  const [a, b] = await Promise.all([open(t), open(t)])
  a.transport.sendFrame(b.name, [Buffer.from('connect')])
  await b.until('frame')
  a.transport.sendFrame(b.name, [frame], true)
  b.transport.sendFrame(a.name, [frame], true)
  for (const each of [a, b]) await each.until('frame', ({ bytes }) => frame.equals(bytes))
  const savedBytes = (frame.length * 7) / 8
  for (const each of [a, b]) t.match(each.transport.traffic, { savedBytesOut: savedBytes, savedBytesIn: savedBytes })
  await until(() => a.transport.traffic.frameBytesOut === b.transport.traffic.frameBytesIn)
})

t.test('close() still sends the frames that are blocked by a full window', async (t) => {
  const [a, b] = await Promise.all([open(t), open(t)])
  a.transport.sendFrame(b.name, [frame], true)
  await a.transport.close(60_000)
  t.ok(frame.equals((await b.until('frame')).bytes))
})

t.test('if a peer reconnects without compression mid-frame, the whole frame is resent uncompressed', async (t) => {
  const sender = await open(t)
  const first = await connectReader(t, sender.port, '00000000000000aa', true)
  sender.transport.sendFrame(first.name, [frame], true)
  await until(() => first.decoder.decompressedBytes >= maxUnackedBytes)
  const second = await connectReader(t, sender.port, '00000000000000bb', false)
  await until(() => second.frames.length > 0 || second.errors.length > 0)
  t.strictSame(second.errors, [])
  t.ok(frame.equals(second.frames[0]!))
})
