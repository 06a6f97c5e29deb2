/** Checks every route in the OpenAPI description, and the WebSocket feed, against the access rules of SECURITY.md. */
import { once } from 'node:events'
import { createServer, type IncomingMessage, request } from 'node:http'
import t, { type Test } from 'tap'
import { AppHost } from '../../lib/apps/index.js'
import { LiveCloseCode } from '../../lib/http/live/protocol.js'
import type { HTTPOptions, Telepathine, TelepathineOptions } from '../../lib/index.js'
import { certificatesOf } from '../fixtures/tls.js'
import { ask, served } from '../http/fixtures/ask.js'
import { FeedClient } from '../http/live/fixtures/feed-client.js'

/** What a client can use. Each level includes the ones before it. */
const levels = ['health', 'metrics', 'reads', 'writes'] as const
type Level = (typeof levels)[number]

/**
 * The level of each operation that isn't an ordinary read (GET) or write. To open a new route, you must list it here.
 * `GET /live` only tells the client to use a WebSocket.
 */
const exceptions: Readonly<Record<string, Level>> = {
  'GET /healthz': 'health',
  'GET /readyz': 'health',
  'GET /dashboard/{file}': 'health',
  'GET /live': 'health',
  'GET /metrics': 'metrics',
  'GET /jobs/{name}': 'writes',
  'GET /jobs/{token}/status': 'writes',
  'GET /queues/{name}': 'writes',
  'GET /entities/{type}': 'writes',
  'GET /entities/{type}/{key}': 'writes',
}

const network = 'a-network-key-of-some-length'
const token = 'a-long-access-token'
const reachable = { bind: '0.0.0.0' }

/** The options of a peer, and the access of a client without the token: directly, and through a proxy. */
const cases: readonly [name: string, TelepathineOptions & { http?: HTTPOptions }, direct: Level, proxied: Level][] = [
  ['no options', {}, 'writes', 'metrics'],
  ['a token', { http: { token } }, 'metrics', 'metrics'],
  ['a key', { network }, 'metrics', 'metrics'],
  ['certificates', { tls: certificatesOf('one') }, 'metrics', 'metrics'],
  ['hosts', { http: { hosts: ['proxy.example'] } }, 'metrics', 'metrics'],
  ['private', { http: { private: true } }, 'health', 'health'],
  ['private and a token', { http: { private: true, token } }, 'health', 'health'],
  ['private: false', { http: { private: false } }, 'writes', 'reads'],
  ['a reachable port', { ...reachable, network }, 'metrics', 'metrics'],
  ['a reachable port and a token', { ...reachable, network, http: { token } }, 'metrics', 'metrics'],
  ['a key and private: false', { ...reachable, network, http: { private: false, token } }, 'reads', 'reads'],
  ['insecure', { insecure: true, http: { hosts: ['proxy.example'] } }, 'writes', 'writes'],
  ['insecure and a reachable port', { ...reachable, insecure: true }, 'reads', 'reads'],
  ['insecure and a token', { insecure: true, http: { token } }, 'reads', 'reads'],
  ['insecure and a key', { insecure: true, network }, 'metrics', 'metrics'],
  ['insecure and private', { insecure: true, http: { private: true } }, 'health', 'health'],
  ['a server', { server: createServer(), http: { path: '/c', token } }, 'health', 'health'],
  ['insecure and a server', { insecure: true, server: createServer(), http: { path: '/c' } }, 'health', 'health'],
]

type Headers = Readonly<Record<string, string>>
type Description = { paths: Record<string, Record<string, { security: object[] }>> }

/** Starts a peer that has every optional route. */
async function withAllRoutes(t: Test, options: TelepathineOptions & { http?: HTTPOptions }): Promise<Telepathine> {
  const logger = { info: () => undefined, warn: () => undefined }
  const peer = await served(t, { ...options, logger, http: { ...options.http, legacy: true } })
  const apps = new AppHost(peer, { apps: t.testdir(), legacy: true })
  await apps.start()
  t.teardown(() => apps.stop())
  return peer
}

async function listOperations(t: Test): Promise<{ name: string; level: Level; isOptional: boolean }[]> {
  const { paths } = (await ask(await withAllRoutes(t, {}), '/openapi.json')).json as Description
  return Object.entries(paths).flatMap(([path, methods]) =>
    Object.entries(methods).map(([method, { security }]) => {
      const name = `${method.toUpperCase()} ${path}`
      const level = exceptions[name] ?? (method === 'get' ? 'reads' : 'writes')
      return { name, level, isOptional: security.some((scheme) => !('token' in scheme)) }
    }),
  )
}

/** Whether the peer accepts the operation's credentials. It doesn't wait for the body, which can be endless. */
async function isAllowed(peer: Telepathine, root: string, operation: string, headers: Headers): Promise<boolean> {
  const [method, path = ''] = operation.replaceAll(/\{\w+\}/g, 'x').split(' ')
  const sent = request({ host: '127.0.0.1', port: peer.port, path: root + path, method, headers, agent: false }).end()
  const [response] = (await once(sent, 'response')) as [IncomingMessage]
  response.destroy()
  return response.statusCode !== 401
}

/** Returns the access that the feed reports, or undefined if it closes the connection without sending anything. */
async function feedAccess(t: Test, peer: Telepathine, root: string, headers: Headers): Promise<Level | undefined> {
  const client = await new FeedClient(t, peer, headers, root).hello({ keys: {}, stream: {} })
  const code = await Promise.race([client.closed(), client.until(() => client.mirror.self)])
  if (code === LiveCloseCode.unauthorized && client.messages.length === 0) return undefined
  return client.mirror.self?.mayWrite ? 'writes' : 'reads'
}

t.test('each route and the feed give exactly the access that the options allow', async (t) => {
  const operations = await listOperations(t)
  const names = operations.map(({ name }) => name)
  for (const name of [...Object.keys(exceptions), 'POST /deploy', 'POST /hello/{host}/{port}'])
    t.ok(names.includes(name), name)
  t.strictSame(
    operations
      .filter(({ isOptional }) => isOptional)
      .map(({ name }) => name)
      .toSorted(),
    ['GET /', ...Object.keys(exceptions).filter((name) => exceptions[name] !== 'writes')].toSorted(),
    'the description says where the token is optional',
  )
  for (const [name, options, direct, proxied] of cases) {
    await t.test(name, async (t) => {
      const peer = await withAllRoutes(t, options)
      const root = options.http?.path ?? ''
      const forwarded = { 'x-forwarded-for': '192.0.2.1' }
      const clients: [Headers, Level][] = [
        [{}, direct],
        [forwarded, proxied],
        [{ ...forwarded, authorization: `Bearer ${token}` }, options.http?.token ? 'writes' : proxied],
      ]
      for (const [headers, level] of clients) {
        const granted = levels.slice(0, levels.indexOf(level) + 1)
        const allowed = await Promise.all(names.map((each) => isAllowed(peer, root, each, headers)))
        t.strictSame(
          names.filter((_, at) => allowed[at]),
          operations.filter((each) => granted.includes(each.level)).map((each) => each.name),
          JSON.stringify(headers),
        )
        t.equal(await feedAccess(t, peer, root, headers), granted.includes('reads') ? level : undefined, 'the feed')
      }
    })
  }
})

t.test('a peer without a token says that it needs one, whatever token the client sends', async (t) => {
  const peer = await served(t, { network })
  const reason = /^the peer needs a token for this request, but has none: give it http.token, .*TELEPATHINE_TOKEN$/
  const answer = await ask(peer, '/peers', { headers: { authorization: `Bearer ${token}` } })
  t.match(answer, { status: 401, json: { error: { code: 'ERR_DENIED', message: reason } } })
  const proxied = await new FeedClient(t, await served(t), { via: '1.1 proxy' }).hello({}, { token })
  const [code, text] = await once(proxied.socket, 'close')
  t.equal(code, LiveCloseCode.unauthorized)
  t.match(String(text), /needs a token for proxied .* or TELEPATHINE_TOKEN$/)
})

t.test('a forwarding header counts even after thousands of other headers', async (t) => {
  const filler = Object.fromEntries(Array.from({ length: 2_100 }, (_, at) => [`_${at.toString(36)}`, '']))
  const peer = await served(t)
  const headers = { host: peer.name, ...filler }
  t.match(await ask(peer, '/peers', { headers }), { status: 200 })
  t.match(await ask(peer, '/peers', { headers: { ...headers, via: '1.1 proxy' } }), { status: 401 })
})

t.test('the metrics, which need no token, contain no keys, values or peer names', async (t) => {
  const peer = await served(t, { network, cluster: 'hidden-cluster', metadata: 'hidden-metadata' })
  const other = await served(t, { network, cluster: 'hidden-cluster' }, [peer.name])
  await other.joined()
  peer.set('hidden-key', 'hidden-value')
  peer.map('hidden-map').set('hidden-key', 'hidden-value')
  peer.counter('hidden-counter').add(1)
  peer.say('hidden-event')
  const { status, text } = await ask(peer, '/metrics')
  t.equal(status, 200)
  t.notMatch(text, /hidden|127\.0\.0\.1/)
})
