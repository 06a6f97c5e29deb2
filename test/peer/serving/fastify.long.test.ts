import { once } from 'node:events'
import { createServer, get, type IncomingMessage } from 'node:http'
import { connect as connectHTTP2 } from 'node:http2'
import { NestFactory } from '@nestjs/core'
import { FastifyAdapter, type NestFastifyApplication } from '@nestjs/platform-fastify'
import fastify, { type FastifyInstance } from 'fastify'
import t, { type Test } from 'tap'
import { Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import type { SharedServer } from '../../../lib/peer/serving/user-server.js'
import { certificatesOf } from '../../fixtures/tls.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'

function start(t: Test, server: SharedServer, options: TelepathineOptions = {}): Promise<Telepathine> {
  const peer = new Telepathine(0, [], { server, ...options })
  t.teardown(() => peer.stop())
  return peer.start().ready()
}

async function ask({ port }: Telepathine, path = '/', headers = {}): Promise<IncomingMessage> {
  const request = get({ host: '127.0.0.1', port, path, headers, agent: false })
  const [answer] = (await once(request, 'response')) as [IncomingMessage]
  return answer.on('error', () => undefined).resume()
}

/** Records each call of the `onListen` hook and each `listening` event. */
function startsOf(app: Pick<FastifyInstance, 'addHook' | 'server'>): string[] {
  const starts: string[] = []
  app.server.on('listening', () => starts.push('listening'))
  app.addHook('onListen', async () => void starts.push('onListen'))
  return starts
}

t.test('Fastify runs onListen only once across peer restarts, and forceCloseConnections still works', async (t) => {
  const app = fastify({ forceCloseConnections: true })
  const starts = startsOf(app)
  app.get('/', (_, reply) => void reply.raw.writeHead(200).write('data: 1\n\n'))
  await app.ready()
  const peer = await start(t, app.server)
  await until(() => starts.length === 2)
  t.equal(app.listeningOrigin, `http://${peer.name}`)
  await peer.stop()
  await peer.start().ready()
  const answer = await ask(peer)
  await app.close()
  await until(() => answer.destroyed)
  t.strictSame(starts.toSorted(), ['listening', 'listening', 'onListen'])
})

t.test('Fastify closes a server created by serverFactory', async (t) => {
  const app = fastify({ serverFactory: (handler) => createServer(handler) })
  await app.ready()
  t.equal((await ask(await start(t, app.server))).statusCode, 404)
  await app.close()
  t.notOk(app.server.listening)
})

t.test('Fastify closes despite an idle HTTP/2 session', async (t) => {
  const app = fastify({ http2: true, https: certificatesOf('one') })
  await app.ready()
  const peer = await start(t, app.server)
  const session = connectHTTP2(`https://${peer.name}`, { ca: certificatesOf('one').ca })
  t.match(await once(session.request({ ':path': '/' }).resume(), 'response'), [{ ':status': 404 }])
  const closed = app.close()
  await until(() => session.destroyed)
  await closed
})

t.test('a plugin can start the peer, and routes can still be added afterwards', async (t) => {
  const app = fastify()
  const starts = startsOf(app)
  let peer: Telepathine | undefined
  await app.register(async ({ server }) => {
    peer = await start(t, server)
  })
  app.get('/', () => 'hello')
  await app.ready()
  t.equal((await ask(peer as Telepathine)).statusCode, 200)
  await until(() => starts.length === 2)
  t.strictSame(starts, ['listening', 'onListen'])
  await app.close()
})

t.test('a request before Fastify is ready gets a 503, and hooks can still be added afterwards', async (t) => {
  const app = fastify().get('/', () => 'private')
  const peer = await start(t, app.server)
  await captureWarnings(async () => t.equal((await ask(peer)).statusCode, 503))
  app.addHook('onRequest', async (_, reply) => reply.code(401).send())
  await app.ready()
  t.equal((await ask(peer)).statusCode, 401)
  await app.close()
})

t.test('Fastify can close immediately after the peer starts', async (t) => {
  const app = fastify()
  await app.ready()
  await start(t, app.server)
  await app.close()
  t.notOk(app.server.listening)
})

t.test('Fastify can listen on its own port after the peer stops', async (t) => {
  const app = fastify()
  t.teardown(() => app.close())
  const starts = startsOf(app)
  await app.ready()
  const peer = await start(t, app.server)
  await until(() => starts.includes('onListen'))
  const options = { port: 0, host: '127.0.0.1' }
  await t.rejects(app.listen(options), { code: 'FST_ERR_REOPENED_SERVER' })
  await peer.stop()
  t.equal((await fetch(await app.listen(options))).status, 404)
  await t.rejects(app.listen(options), { code: 'FST_ERR_REOPENED_SERVER' })
})

t.test('Fastify does not run onListen if it has closed before the port opens', async (t) => {
  const app = fastify()
  const starts = startsOf(app)
  await app.ready()
  await app.close()
  t.equal((await ask(await start(t, app.server))).statusCode, 503)
  t.notOk(starts.includes('onListen'))
})

t.test('the error for HTTP/2 without TLS says that TLS is required', (t) => {
  const server = fastify({ http2: true }).server as unknown as SharedServer
  t.throws(() => new Telepathine(0, [], { server }), { code: 'ERR_OPTION', message: /HTTP\/2 server with TLS/ })
  t.end()
})

t.test('Nest on Fastify responds with 503 and warns until Fastify is ready', async (t) => {
  const options = { logger: false } as const
  const app = await NestFactory.create<NestFastifyApplication>({ module: Object }, new FastifyAdapter(), options)
  await app.init()
  const server = app.getHttpServer().on('upgrade', () => t.fail('an upgrade before the start'))
  const peer = await start(t, server, { http: { path: '/cluster' } })
  const warnings = await captureWarnings(async () => {
    t.equal((await ask(peer)).statusCode, 503)
    t.equal((await ask(peer, '/', { connection: 'upgrade', upgrade: 'websocket' })).statusCode, 503)
  })
  t.match(warnings, { length: 1, 0: /Fastify is not ready: .*getInstance\(\)\.ready\(\)/ })
  t.equal((await ask(peer, '/cluster/healthz')).statusCode, 200)
  await app.getHttpAdapter().getInstance().ready()
  t.equal((await ask(peer)).statusCode, 404)
  await app.close()
  t.notOk(server.listening)
})

t.test('the peer warns if the Fastify instance was created before telepathine was imported', async (t) => {
  const server = createServer()
  for (const listener of fastify().server.listeners('clientError')) server.on('clientError', listener as () => void)
  t.match(await captureWarnings(() => start(t, server)), [/created before telepathine was imported/])
})
