/**
 * Fuzzes a complete peer with untrusted input: peer messages and HTTP requests. An uncaught error from the library
 * crashes the test process. The peer network is virtual, so addresses in mutated messages are never dialled.
 */
import { once } from 'node:events'
import { connect, createServer, type AddressInfo } from 'node:net'
import type { Test } from 'tap'
import { WebSocket } from 'ws'
import { updateChecksum, initialChecksum } from '../../lib/common/pure/hash.js'
import { seededRandom } from '../../lib/common/pure/random.js'
import '../../lib/http/server.js'
import { liveProtocolVersion } from '../../lib/http/live/protocol.js'
import type { Telepathine } from '../../lib/index.js'
import type { OpenOptions, TransportHandlers } from '../../lib/net/transport.js'
import { Dispatcher } from '../../lib/work/index.js'
import { MemoryTransport, World } from '../fixtures/world.js'
import { mutate } from './mutate.js'
import { long } from '../fixtures/long.js'

const seed = Number(process.env['FC_SEED'] ?? 1)
const times = Number(process.env['FUZZ_TIMES'] ?? 1)

type Via = 'datagram' | 'frame'

/**
 * A transport that records the messages that its peer receives, and exposes its handlers so that tests can inject
 * messages.
 */
class OpenTransport extends MemoryTransport {
  readonly received: { readonly via: Via; readonly bytes: Uint8Array }[] = []
  handlers!: TransportHandlers

  override open(options: OpenOptions, handlers: TransportHandlers): Promise<{ host: string; port: number }> {
    const keep = (via: Via, bytes: Uint8Array, from: string): void => {
      // Strip the checksum from datagrams.
      this.received.push({ via, bytes: bytes.slice(0, via === 'datagram' ? -4 : undefined) })
      handlers[via](bytes, from)
    }
    this.handlers = handlers
    return super.open(options, {
      ...handlers,
      datagram: (bytes, from) => keep('datagram', bytes, from),
      frame: (bytes, from) => keep('frame', bytes, from),
    })
  }
}

interface Victim {
  readonly peer: Telepathine
  readonly transport: OpenTransport
  readonly world: World
  /** The port of the peer's HTTP server. */
  readonly port: number
}

/** Starts a peer with a dispatcher and HTTP. Any `error` event indicates a bug in the peer, and fails the test. */
async function victimFor(t: Test): Promise<Victim> {
  const world = new World(seed)
  const transport = new OpenTransport(world)
  const peer = world.peer(9_000, [], { transport, http: { legacy: true }, maxPeers: 100 }).start()
  peer.on('error', (error) => t.fail(error.stack ?? error.message))
  new Dispatcher(peer).serve('echo', (input) => input)
  await world.until(() => transport.handlers !== undefined)
  await world.run(10)
  const server = createServer((socket) => transport.handlers.http?.(socket, new Uint8Array(0))).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(async () => {
    server.close()
    await world.stop()
  })
  return { peer, transport, world, port: (server.address() as AddressInfo).port }
}

long('a peer survives mutated datagrams and frames while a dashboard is connected', async (t) => {
  const { peer, transport, world, port } = await victimFor(t)
  const other = world.peer(9_001, [peer.name], { metadata: { a: 1 } }).start()
  const caller = new Dispatcher(other)
  await world.until(() => peer.livePeers().length === 1 && other.livePeers().length === 1)
  for (const each of [peer, other]) each.believe('*')
  const page = new WebSocket(`ws://127.0.0.1:${port}/live`)
  t.teardown(() => page.terminate())
  await once(page, 'open')
  const shown: unknown[] = []
  page.on('message', (message) => shown.push(message))
  page.send(JSON.stringify({ type: 'hello', version: liveProtocolVersion, want: { keys: {}, stream: {} } }))
  while (shown.length === 0) await world.run(10)
  for (let i = 0; i < 20; i++) {
    other.set(`k${i}`, { i, text: 'x'.repeat(i) }, i % 3 === 0 ? world.clock.wall() + 50 : undefined)
    other.say('e', [i, new Date(0), new Map([[1, 2]])])
    if (i % 4 === 0) other.delete(`k${i - 1}`)
    await world.settle(caller.request('echo', 'x'.repeat(i * 10)))
    await world.run(100)
  }
  const seeds = transport.received.splice(0)
  const random = seededRandom(seed)
  for (let i = 0; i < 5_000 * times; i++) {
    const { via, bytes } = seeds[random.below(seeds.length)]!
    const input = mutate(bytes, seeds[random.below(seeds.length)]!.bytes, random)
    const message = via === 'frame' ? input : withSum(input)
    try {
      transport.handlers[via](message, other.name)
      if (i % 20 === 0) await world.run(20)
    } catch (error) {
      t.fail(`${(error as Error).stack} after the ${via} ${Buffer.from(input).toString('base64')}`)
      return
    }
  }
  // Use a new peer to check that replication still works. Without a network key, all senders are trusted, so the forged
  // messages may have corrupted the replicated state of `other`.
  const newcomer = world.peer(9_100, [peer.name]).start()
  newcomer.set('last', 1)
  await world.until(() => peer.getRemote(newcomer.name, 'last') === 1)
  t.ok(peer.rejections > 1_000, 'most of it was rejected')
  // Forged messages can create map entries and members that never respond, so the last peer can't hand off the entries.
  for (const each of [peer, other, newcomer]) {
    await world.settle(each.stop().catch((error: unknown) => t.match(error, { code: 'ERR_PEER_LOST' })))
  }
})

function withSum(bytes: Uint8Array): Uint8Array {
  const whole = Buffer.alloc(bytes.length + 4)
  whole.set(bytes)
  whole.writeUInt32BE(updateChecksum(initialChecksum, bytes) >>> 0, bytes.length)
  return whole
}

const host = 'Host: 127.0.0.1\r\n'
const json = `${host}Content-Type: application/json\r\n`
const webSocket =
  `GET /live HTTP/1.1\r\n${host}Connection: Upgrade\r\nUpgrade: websocket\r\n` +
  'Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n'
const requests = [
  ...['/healthz', '/peers', '/metrics', '/events', '/openapi.json', '/state/127.0.0.1:9000/a%20b'].map(
    (path) => `GET ${path} HTTP/1.1\r\n${host}\r\n`,
  ),
  `PUT /state/k HTTP/1.1\r\n${json}Content-Length: 3\r\n\r\n{}\n`,
  `POST /events/e HTTP/1.1\r\n${json}Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n`,
  `POST /jobs/echo HTTP/1.1\r\n${json}Content-Length: 3\r\nExpect: 100-continue\r\n\r\n"a"`,
  `${webSocket}\x81\x85abcdabcde`,
  `GET /events HTTP/1.1\r\n${host}\r\n${webSocket}`,
  `GET / HTTP/1.1\r\n\r\n${webSocket}`,
  `POST /jobs/echo HTTP/1.1\r\n${json}Content-Length: 3\r\n\r\n"a"${webSocket}`,
  `POST / HTTP/1.1\r\n${host}Connection: Upgrade\r\nUpgrade: h2c\r\n\r\n`,
  `CONNECT a:1 HTTP/1.1\r\n${host}\r\n`,
  `OPTIONS * HTTP/1.1\r\n${host}\r\n`,
  `HEAD /events HTTP/1.1\r\n${host}\r\n`,
  `POST /hello HTTP/1.1\r\n${host}Content-Length: 20\r\n\r\nhost=127.0.0.1&port=`,
].map((text) => Buffer.from(text, 'latin1'))

long('the HTTP server survives mutated and pipelined requests', async (t) => {
  const { world, port } = await victimFor(t)
  const random = seededRandom(seed)
  const pick = (): Buffer => requests[random.below(requests.length)]!
  const changed = Array.from({ length: 400 * times }, () => mutate(pick(), pick(), random))
  const all = [...requests, ...changed]
  while (all.length > 0) {
    await Promise.all(
      all.splice(0, 20).map(async (bytes) => {
        const socket = connect(port, '127.0.0.1')
          .on('error', () => undefined)
          .resume()
        const closed = new Promise((resolve) => socket.on('close', resolve))
        // Don't wait for the response, because it may depend on virtual time.
        socket.write(bytes, () => setTimeout(() => socket.destroy(), 10))
        await closed
      }),
    )
    await world.run(5)
  }
  const answer = await fetch(`http://127.0.0.1:${port}/healthz`)
  t.equal(answer.status, 200)
})
