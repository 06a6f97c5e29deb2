import { once } from 'node:events'
import { Agent, createServer, type IncomingMessage, request, type RequestOptions, type ServerResponse } from 'node:http'
import { createServer as createSecureServer } from 'node:https'
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'
import { connect as connectTLS } from 'node:tls'
import t, { type Test } from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import { Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { certificatesOf } from '../../fixtures/tls.js'
import { until } from '../../fixtures/until.js'

/** A grace period that exceeds the test timeout, so a test fails if shutdown waits for all of it. */
const grace = 600_000
const post = { method: 'POST', headers: { 'content-type': 'application/json' } }

function started(t: Test, options: TelepathineOptions, ...seeds: string[]): Promise<Telepathine> {
  const peer = new Telepathine(0, seeds, options)
  t.teardown(() => peer.stop({ grace: 0 }))
  return peer.start().joined()
}

async function ask({ name }: Telepathine, path: string, options: RequestOptions = {}): Promise<string> {
  const asked = request(`http://${name}${path}`, { agent: new Agent({ keepAlive: true }), ...options })
  try {
    const [answer] = (await once(asked.end(options.method && '1'), 'response')) as [IncomingMessage]
    await text(answer)
    return `${answer.statusCode} ${answer.headers.connection}`
  } catch (error) {
    return String((error as NodeJS.ErrnoException).code)
  }
}

function refusal({ port }: Telepathine): Promise<void> {
  return until(() => {
    const socket = connect(port, '127.0.0.1')
    return once(socket, 'connect').then(
      () => !socket.destroy(),
      () => true,
    )
  })
}

/** Starts a peer with a pending request for `/held`. The server doesn't respond until the test calls `finish`. */
async function holding(t: Test, ...seeds: string[]) {
  const held: ServerResponse[] = []
  const server = createServer(({ url }, response) => (url === '/held' ? held.push(response) : response.end()))
  const peer = await started(t, { server, http: { path: '/own' } }, ...seeds)
  const answer = ask(peer, '/held')
  await until(() => held.length === 1)
  return { peer, finish: () => (held[0]?.end(), answer) }
}

t.test('during drainMS, responses have Connection: close, and keep-alive resumes after a restart', async (t) => {
  const { peer, finish } = await holding(t)
  void peer.stop({ drainMS: grace })
  t.strictSame([await finish(), await ask(peer, '/'), await ask(peer, '/')], ['200 close', '200 close', '200 close'])
  await peer.stop()
  t.equal(await ask(await peer.start().ready(), '/'), '200 keep-alive')
})

t.test("during the grace period, the port closes after the first request that isn't a health check", async (t) => {
  const { peer, finish } = await holding(t)
  const stopped = peer.stop({ grace })
  for (let i = 0; i < 20; i++) t.equal(await ask(peer, '/own/readyz'), '503 close')
  t.equal(await ask(peer, '/', post), '200 close')
  await refusal(peer)
  t.equal(await finish(), '200 close')
  await stopped
})

t.test('the port closes before the layers hand off their state, even if no request arrives', async (t) => {
  const { peer, finish } = await holding(t)
  await finish()
  let late = ''
  getPeerPort(peer).shutdown.add({ handOffState: async () => (late = await ask(peer, '/', post)) })
  await peer.stop({ grace })
  t.equal(late, 'ECONNREFUSED')
})

t.test('a connection opened before shutdown can send its first request after the port has closed', async (t) => {
  const server = createSecureServer(certificatesOf('one'), (_, response) => response.end('served'))
  const peer = await started(t, { server })
  const socket = connectTLS({ port: peer.port, host: '127.0.0.1', rejectUnauthorized: false })
  await once(server, 'secureConnection')
  const stopped = peer.stop({ grace })
  await refusal(peer)
  socket.write('GET / HTTP/1.1\r\nhost: a\r\n\r\n')
  t.match(await text(socket), /Connection: close.*served$/s)
  await stopped
})

t.test('shutdown does not wait the whole grace period for a connection that sends nothing', async (t) => {
  const { peer, finish } = await holding(t)
  const socket = connect(peer.port, '127.0.0.1').resume()
  await once(socket, 'connect')
  await finish()
  await t.resolves(Promise.all([peer.stop({ grace }), once(socket, 'close')]))
})

t.test("stop() waits for a request to the peer's HTTP API whose body has not arrived yet", async (t) => {
  const peer = await started(t, { http: true })
  new Dispatcher(peer).serve('echo', (input) => input)
  const headers = { ...post.headers, expect: '100-continue' }
  const asked = request(`http://${peer.name}/jobs/echo`, { ...post, headers })
  await once(asked, 'continue')
  const stopped = peer.stop({ grace })
  t.equal(await ask(peer, '/jobs/echo', post), '200 close')
  await refusal(peer)
  const [answer] = (await once(asked.end('7'), 'response')) as [IncomingMessage]
  t.strictSame([await text(answer), answer.headers.connection], ['7\n', 'close'])
  await stopped
})

t.test('a stopping peer with a closed port can still connect to a joining peer and leave cleanly', async (t) => {
  const seed = await started(t, {})
  const { peer, finish } = await holding(t, seed.name)
  const reasons: string[] = []
  seed.on('peer:stop', (name, reason) => name === peer.name && reasons.push(reason))
  const stopped = peer.stop({ grace })
  await ask(peer, '/')
  await refusal(peer)
  const newcomer = new Telepathine(0, [seed.name])
  t.teardown(() => newcomer.stop())
  const [port, down] = [getPeerPort(newcomer), deferred<string>()]
  port.observe({ linkDown: (name, how) => name === peer.name && down.resolve(how) })
  await newcomer.start().joined()
  await until(() => port.isConnected(peer.name))
  t.ok(await port.mayRun(peer.name))
  port.drop(peer.name)
  port.send(peer.name, [Uint8Array.of(0)])
  t.equal(await down.promise, 'unreachable')
  await finish()
  await stopped
  await until(() => reasons.length > 0)
  t.strictSame(reasons, ['left'])
})
