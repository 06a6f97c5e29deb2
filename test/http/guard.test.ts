import type { IncomingMessage } from 'node:http'
import t from 'tap'
import { HTTPError } from '../../lib/http/errors.js'
import { Guard, type GuardOptions } from '../../lib/http/guard.js'

const local: GuardOptions = {
  token: undefined,
  hasOpenReads: false,
  hosts: ['peer.example'],
  trustedRequests: 'direct',
}
const reading = { writes: false }
const writing = { writes: true }

function asking(headers: Readonly<Record<string, string>>, localAddress = '127.0.0.1'): IncomingMessage {
  return { headers, httpVersion: '1.1', socket: { localAddress } } as unknown as IncomingMessage
}

function refusalOf(check: () => void): HTTPError | undefined {
  try {
    check()
    return undefined
  } catch (error) {
    if (error instanceof HTTPError) return error
    throw error
  }
}

t.test('the Host header must refer to this peer', async (t) => {
  const guard = new Guard(local)
  const own = [
    'localhost:80',
    'LOCALHOST',
    '127.0.0.1:9000',
    '127.1.2.3',
    '[::1]:9000',
    'peer.example:1',
    'Peer.Example',
    '10.0.0.5',
  ]
  for (const host of own) t.doesNotThrow(() => guard.checkHostAndOrigin(asking({ host }, '10.0.0.5')), host)
  const foreign = [
    'evil.example',
    'evil.example:9000',
    '10.0.0.6',
    'localhost.evil.example',
    'peer.example.evil',
    '',
    'a b',
    '[::1',
    '127.0.0.1@evil.example',
  ]
  for (const host of foreign) {
    t.match(
      refusalOf(() => guard.checkHostAndOrigin(asking({ host }, '10.0.0.5'))),
      { status: 403, code: 'ERR_DENIED' },
      host,
    )
  }
  t.match(
    refusalOf(() => guard.checkHostAndOrigin(asking({}))),
    { status: 403 },
    'no host at all',
  )
  t.doesNotThrow(() => guard.checkHostAndOrigin(asking({ host: '10.0.0.5' }, '::ffff:10.0.0.5')))
})

t.test('cross-origin requests are rejected', async (t) => {
  const guard = new Guard(local)
  const host = 'localhost:9000'
  for (const origin of ['http://localhost:9000', 'https://localhost:9000']) {
    t.doesNotThrow(() => guard.checkHostAndOrigin(asking({ host, origin })), origin)
  }
  for (const origin of ['http://evil.example', 'http://localhost', 'http://localhost:9001', 'null', '']) {
    t.match(
      refusalOf(() => guard.checkHostAndOrigin(asking({ host, origin }))),
      { status: 403 },
      origin,
    )
  }
})

t.test('hosts in the pages option are accepted as origins on any port, except for localhost', async (t) => {
  const guard = new Guard({ ...local, proxyHosts: ['proxy.example', 'localhost'] })
  const host = 'peer.example'
  for (const origin of ['https://proxy.example', 'http://Proxy.example:8080']) {
    t.doesNotThrow(() => guard.checkHostAndOrigin(asking({ host, origin })), origin)
  }
  for (const origin of ['http://localhost:8080', 'http://proxy.example.evil', 'ftp://proxy.example', 'proxy.example']) {
    t.match(
      refusalOf(() => guard.checkHostAndOrigin(asking({ host, origin }))),
      { status: 403 },
      origin,
    )
  }
})

t.test('a request that shows any sign of a proxy is not trusted as a direct one', async (t) => {
  const guard = new Guard(local)
  const host = 'localhost:9000'
  t.ok(guard.mayWrite(asking({ host, 'x-request-id': '1', 'x-client-ip-range': '1' })))
  const names = [
    'forwarded',
    'via',
    'x-forwarded-for',
    'x-forwarded-port',
    'x-real-ip',
    'cf-connecting-ip',
    'client-ip',
  ]
  const forwarded = [
    ...names.map((name) => [asking({ host, [name]: '' }), /for proxied requests/] as const),
    [asking({ host: 'peer.example' }), /for a hostname other than localhost/],
    [Object.assign(asking({ host }), { httpVersion: '1.0' }), /HTTP\/1.0/],
  ] as const
  for (const [request, message] of forwarded) {
    const refusal = refusalOf(() => guard.checkAccess(request, reading))
    t.match(refusal, { status: 401, message })
    t.ok(Buffer.byteLength(refusal?.message ?? '') <= 123, 'it fits in a WebSocket close reason')
  }
})

t.test('only the exact token in a Bearer header gives access', async (t) => {
  const guard = new Guard({ ...local, token: 'a-long-secret' })
  for (const route of [reading, writing]) {
    for (const authorization of ['Bearer a-long-secret', 'bearer  a-long-secret'])
      t.doesNotThrow(() => guard.checkAccess(asking({ authorization }), route))
    for (const wrong of ['Bearer a-long-secre', 'Bearer a-long-secrett', 'Basic a-long-secret', 'a-long-secret', '']) {
      const refused = { status: 401, headers: { 'www-authenticate': 'Bearer' } }
      t.throws(() => guard.checkAccess(asking({ host: 'localhost', authorization: wrong }), route), refused, wrong)
    }
  }
})

t.test('no token is accepted by a peer that has none', async (t) => {
  const guard = new Guard({ ...local, trustedRequests: 'none' })
  for (const authorization of ['', 'Bearer undefined', 'Bearer x'])
    t.notOk(guard.mayRead(asking({ host: 'localhost', authorization })), authorization)
})

t.test('quotes around a token are ignored', async (t) => {
  for (const [own, given] of [
    ['"long-secret"', 'long-secret'],
    ['long-secret', "'long-secret'"],
  ] as const) {
    const guard = new Guard({ ...local, token: own })
    t.doesNotThrow(() => guard.checkAccess(asking({ authorization: `Bearer ${given}` }), writing))
    t.match(
      refusalOf(() => guard.checkAccess(asking({ authorization: `Bearer "${given}` }), writing)),
      { status: 401 },
    )
  }
})

t.test('quotes around a token are kept if the token would be too short without them', async (t) => {
  const guard = new Guard({ ...local, token: '"secret"' })
  t.doesNotThrow(() => guard.checkAccess(asking({ authorization: 'Bearer "secret"' }), writing))
  t.match(
    refusalOf(() => guard.checkAccess(asking({ authorization: 'Bearer secret' }), writing)),
    { status: 401 },
  )
})
