import { createSocket } from 'node:dgram'
import { connect, type Socket } from 'node:net'
import { connect as connectTls } from 'node:tls'
import t, { type Test } from 'tap'
import { Telepathine, type TelepathineOptions } from '../../lib/index.js'
import { seededRandom } from '../../lib/common/pure/random.js'
import type { RejectedMessage } from '../../lib/diagnostics.js'
import { defaultConfig } from '../../lib/gossip/config.js'
import { bulkBit, maxChunkBytes, moreChunksBit } from '../../lib/net/tcp/frame.js'
import { encodeHello } from '../../lib/net/tcp/hello.js'
import { preamble } from '../../lib/net/tcp/sniff.js'
import { chunk, compressedBit, compressedPayload, compressedZeros } from '../fixtures/chunks.js'
import { Relay } from '../fixtures/relay.js'
import { freePorts, Script } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { mutate } from '../fuzz/mutate.js'

interface Health {
  readonly name: string
  readonly rss: number
  /** The 99th percentile of the CPU time that the peer has used between two timer ticks. */
  readonly busyMs: number
  readonly rejections: number
  readonly rejected: number
  readonly lastRejection?: RejectedMessage
  /** The `up` and `down` events of each connection, by peer. */
  readonly linkEvents: Readonly<Record<string, readonly string[]>>
  /** The number of `set` events that the peer has emitted for other peers' keys. */
  readonly updates: number
  readonly live: readonly string[]
}

const network = 'a key that no attacker has'
const hello = { instance: 'ffeeddccbbaa9988', serial: 1, cluster: 'telepathine', name: '127.0.0.1:1' }
const random = seededRandom(Number(process.env['FC_SEED'] ?? 1))

async function victimOf(t: Test, key: string, ...seeds: string[]) {
  const script = new Script(t, 'test/cluster/fixtures/victim.ts', [key, '127.0.0.1', ...seeds])
  if (!(await script.prints((lines) => lines.length > 0))) throw new Error(script.stderr)
  const health = (): Health => JSON.parse(script.lines.at(-1)!) as Health
  return { script, health, port: Number(health().name.split(':')[1]) }
}

/** Records the datagrams and TCP chunks that a legitimate peer sends to the peer under attack. */
async function recordedTalk(t: Test, port: number, options: TelepathineOptions): Promise<Relay> {
  const relay = await Relay.open(t)
  relay.target = port
  const map = { [`127.0.0.1:${port}`]: `127.0.0.1:${relay.port}` }
  const speaker = await new Telepathine(0, [`127.0.0.1:${port}`], { ...options, addressMap: map }).start().ready()
  await until(() => speaker.livePeers().length > 0)
  for (let i = 0; i < 50; i++) {
    speaker.set(`k${i}`, 'v'.repeat(i * 20))
    speaker.say('e', i)
  }
  await until(() => relay.datagrams.length > 5 && relay.streams.length > 0)
  await speaker.stop()
  return relay
}

function open(t: Test, port: number): Socket {
  const socket = connect(port, '127.0.0.1').on('error', () => undefined)
  t.teardown(() => socket.destroy())
  return socket.resume()
}

function flood(t: Test, port: number, payloads: readonly Uint8Array[]): void {
  for (const payload of payloads) open(t, port).end(payload)
}

/** Floods a port with the malformed, mutated and replayed traffic that an attacker without the key could send. */
async function attack(t: Test, port: number, relay: Relay, name: string): Promise<void> {
  const pick = <T>(from: readonly T[]): T => from[random.below(from.length)]!
  const whole = Buffer.from(encodeHello(hello))
  const huge = Buffer.from([0xff, 0xff, 0xff, 0xff])
  const clientHello = relay.streams.find((bytes) => bytes[0] === 0x16) ?? Buffer.from([0x16, 3, 1, 2, 0, 1])

  const idle = Array.from({ length: 1_000 }, () => open(t, port))
  flood(t, port, [
    huge,
    Buffer.concat([preamble, huge]),
    Buffer.concat([whole, huge]),
    Buffer.concat([whole, Buffer.alloc(4, 0x7f)]),
    Buffer.from('GET /../../etc/passwd HTTP/1.1\r\nHost: x\r\n\r\n'),
    Buffer.from('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n'),
    Buffer.alloc(1 << 20, 0x41),
    Buffer.alloc(1 << 20),
    Buffer.from(encodeHello({ ...hello, name })),
    Buffer.from(encodeHello({ ...hello, cluster: 'x'.repeat(60_000) })),
  ])
  for (let i = 0; i < 150; i++) {
    const piece = pick(relay.streams)
    flood(t, port, [mutate(piece, pick(relay.streams), random), piece.subarray(0, random.below(piece.length))])
  }
  // Send a valid TLS ClientHello followed by garbage.
  for (let i = 0; i < 50; i++) {
    flood(t, port, [Buffer.concat([clientHello, mutate(pick(relay.streams), clientHello, random)])])
  }
  for (let i = 0; i < 20; i++) {
    const socket = connectTls({ port, host: '127.0.0.1', rejectUnauthorized: false }).on('error', () => undefined)
    t.teardown(() => socket.destroy())
    socket.resume().write('let me in')
  }
  const udp = createSocket('udp4')
  for (let i = 0; i < 5_000; i++) {
    const datagram = pick(relay.datagrams)
    udp.send(random.below(4) === 0 ? datagram : mutate(datagram, pick(relay.datagrams), random), port, '127.0.0.1')
    if (i % 100 === 0) await new Promise((resolve) => setImmediate(resolve))
  }
  for (const size of [0, 1, 1_600, 60_000]) udp.send(Buffer.alloc(size, 0x73), port, '127.0.0.1')
  // Send one byte at a time.
  const slow = [open(t, port), open(t, port)]
  const drip = Buffer.concat([whole, Buffer.from([0, 0, 0x80, 0])])
  for (let i = 0; i < drip.length; i++) {
    for (const socket of slow) socket.write(drip.subarray(i, i + 1))
    await new Promise((resolve) => setImmediate(resolve))
  }
  await until(() => idle.filter((socket) => socket.destroyed).length >= 700)
  await new Promise<void>((resolve) => udp.close(resolve))
}

for (const [title, key] of [
  ['with a network key', network],
  ['without a network key', ''],
] as const) {
  t.test(`a peer ${title} withstands hostile traffic and keeps serving its cluster`, async (t) => {
    const options = key === '' ? {} : { network: key }
    const { script, health, port } = await victimOf(t, key)
    const bystander = await victimOf(t, key, health().name)
    const relay = await recordedTalk(t, port, options)
    const before = health()
    await attack(t, port, relay, before.name)

    const told = script.lines.length
    await script.prints((lines) => lines.length > told + 3)
    const after = health()
    t.equal(script.child.exitCode, null, 'it is up')
    t.ok(after.rejections > 1_000, `${after.rejections} rejected`)
    const grownMiB = (after.rss - before.rss) / 2 ** 20
    t.ok(grownMiB < 100, `grew by ${grownMiB.toFixed(1)} MiB`)
    t.ok(after.busyMs < 200, `${after.busyMs.toFixed(1)} ms of CPU time between two timers (p99)`)
    t.ok(bystander.health().live.includes(before.name), 'who knew it before still does')
    t.comment(`${after.rejections} rejected, ${grownMiB.toFixed(1)} MiB more`)

    const neighbour = new Telepathine(0, [`127.0.0.1:${port}`], options)
    t.teardown(() => neighbour.stop())
    await neighbour.start().ready()
    t.ok(await script.prints(() => health().live.includes(neighbour.name)), 'it discovers a new peer')
    await t.resolves(
      until(() => neighbour.livePeers().includes(before.name)),
      'the new peer discovers it',
    )
    if (key !== '')
      t.strictSame(
        neighbour.allPeers().filter((peer) => peer.endsWith(':1')),
        [],
      )
    script.child.stdin?.end()
    await script.ended
    t.equal(script.stderr, '')
  })
}

/**
 * Returns byte streams that end in an invalid compressed chunk, each with the rejection `kind` and `reason` that the
 * peer must report.
 */
function invalidCompression(name: string): [title: string, stream: Uint8Array[], kind: string, reason: RegExp][] {
  const negotiated = encodeHello({ ...hello, name, compress: true })
  const declined = encodeHello({ ...hello, name, compress: false })
  const valid = compressedZeros(2_048, 256)
  const payload = compressedPayload(Buffer.alloc(2_048))
  const truncated = chunk(compressedBit, payload.subarray(0, -1))
  const corrupt = chunk(compressedBit, Buffer.from(payload).fill(0xff, 2))
  const { maxFrameBytes } = defaultConfig
  const bulkChunk = compressedZeros(maxChunkBytes, maxChunkBytes / 8, bulkBit + moreChunksBit)
  const bulk = [...Array<Buffer>(maxFrameBytes / maxChunkBytes).fill(bulkChunk), compressedZeros(2_048, 256, bulkBit)]
  return [
    ['was not negotiated', [declined, valid], 'malformed', /^unexpected compressed chunk$/],
    ['precedes the hello', [preamble, valid], 'malformed', /^unexpected compressed chunk$/],
    ['is truncated', [negotiated, truncated], 'malformed', /^truncated compressed chunk$/],
    ['is corrupt', [negotiated, corrupt], 'malformed', /^corrupt compressed chunk$/],
    ['expands more than 8 times', [negotiated, compressedZeros(8_001, 1_000)], 'size', /expands to more than 8000$/],
    ['expands to 256 MiB', [negotiated, compressedZeros(256 << 20, 60_000)], 'size', /expands to more than 65536$/],
    ['is too small', [negotiated, compressedZeros(2_047, 256)], 'malformed', /expands to only 2047$/],
    ['exceeds maxFrameBytes', [negotiated, ...bulk], 'size', new RegExp(`^frame of more than ${maxFrameBytes} bytes$`)],
  ]
}

t.test('an invalid compressed chunk closes only its own connection, and its cause is reported', async (t) => {
  // Build the streams first, because compressing them blocks this process, and the bystander could be declared dead.
  const cases = invalidCompression(`127.0.0.1:${await freePorts(1)}`)
  const { script, health, port } = await victimOf(t, '')
  const bystander = new Telepathine(0, [health().name], { compress: true, udp: false })
  t.teardown(() => bystander.stop())
  await bystander.start().joined()
  await script.prints(() => health().live.includes(bystander.name) && bystander.name in health().linkEvents)
  const before = health()

  for (const [title, stream, kind, reason] of cases) {
    await t.test(`rejects a compressed chunk that ${title}`, async (t) => {
      const { rejections } = health()
      // Keep the test's end of the socket open, so that only the peer can close the connection.
      const socket = open(t, port)
      socket.write(Buffer.concat(stream))
      await until(() => socket.destroyed)
      await script.prints(() => health().rejections > rejections)
      t.match(health().lastRejection, { kind, reason })
      t.equal(health().rejections, rejections + 1)
      const grownMiB = (health().rss - before.rss) / 2 ** 20
      t.ok(grownMiB < 100, `grew by ${grownMiB.toFixed(1)} MiB`)
    })
  }

  bystander.set('key', 'value')
  t.ok(await script.prints(() => health().updates > before.updates), 'the other connection still delivers')
  t.strictSame(health().linkEvents[bystander.name], before.linkEvents[bystander.name], 'without reconnecting')
  t.equal(script.stderr, '')
})
