import { connect } from 'node:net'
import { once } from 'node:events'
import { spy } from 'sinon'
import t from 'tap'
import { systemClock } from '../../lib/common/time/clock.js'
import { Telepathine } from '../../lib/index.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { until } from '../fixtures/until.js'
import { ask, follow, served } from './fixtures/ask.js'

t.test("/state can read any peer's keys, and write the keys of the peer that handles the request", async (t) => {
  const a = await served(t)
  const b = await served(t, {}, [a.name])
  t.match(await ask(a, '/state/a%2Fb', { method: 'PUT', json: { n: 1 } }), { status: 204 })
  t.strictSame(a.get('a/b'), { n: 1 })
  await known(b, a.name, 'a/b')
  t.match(await ask(b, `/state/a/b?peer=${a.name}`), {
    status: 200,
    json: { key: 'a/b', peer: a.name, value: { n: 1 }, version: Number, expiresAt: null },
  })
  t.match(await ask(b, '/state/a/b'), { status: 404, json: { error: { code: 'ERR_KEY' } } })
  t.match(await ask(b, '/state/a/b?peer=127.0.0.1:1'), { status: 404, json: { error: { code: 'ERR_ADDRESS' } } })
  t.strictSame((await ask(b, `/state?peer=${a.name}`)).json, { peer: a.name, keys: ['a/b'] })
  const expiresAt = Date.now() + 60_000
  t.match(await ask(a, `/state/..?expiresAt=${expiresAt}`, { method: 'PUT', json: 1 }), { status: 204 })
  const { json } = await ask(a, '/state/..')
  t.ok(Math.abs((json as { expiresAt: number }).expiresAt - expiresAt) < 1_000)
  t.match(await ask(a, '/state/x?expiresAt=soon', { method: 'PUT', json: 1 }), { status: 400 })
  t.match(await ask(a, '/state/%E0', { method: 'PUT', json: 1 }), { status: 400 })
  t.match(await ask(a, '/state/a/b', { method: 'DELETE' }), { status: 204 })
  t.match(await ask(a, '/state/a/b', { method: 'DELETE' }), { status: 404 })
})

t.test('POST /events publishes an event, and GET /events streams local and remote events', async (t) => {
  const a = await served(t)
  const b = await served(t, {}, [a.name])
  const events = follow(t, b, '/events?hear=order:*&know=**', 'application/x-ndjson')
  const first = events.next()
  await ask(b, '/healthz') // Lets the stream open.
  t.match(await ask(b, '/events/order:new', { method: 'POST', json: { id: 1 } }), { status: 202 })
  t.strictSame(JSON.parse((await first).value as string), {
    type: 'say',
    event: 'order:new',
    data: { id: 1 },
    from: b.name,
  })
  await ask(a, '/events/other', { method: 'POST', json: 0 })
  await ask(a, '/events/order:old', { method: 'POST', json: null })
  t.strictSame(JSON.parse((await events.next()).value as string), {
    type: 'say',
    event: 'order:old',
    data: null,
    from: a.name,
  })
  a.set('key', 'value')
  t.strictSame(JSON.parse((await events.next()).value as string), {
    type: 'set',
    peer: a.name,
    key: 'key',
    value: 'value',
    expiresAt: null,
  })
  for (const query of ['newcomers=no', 'durationMS=-1', 'durationMS=soon']) {
    t.match(await ask(a, `/events/x?${query}`, { method: 'POST', json: 0 }), { status: 400 }, query)
  }
  await b.stop()
  t.strictSame(JSON.parse((await events.next()).value as string), { type: 'end' }, 'the peer has stopped')
})

t.test('the newcomers and durationMS query parameters are passed to say()', async (t) => {
  const a = await served(t)
  const say = spy(a, 'say')
  await ask(a, '/events/order:new?newcomers=false', { method: 'POST', json: 1 })
  await ask(a, '/events/order:short?durationMS=0', { method: 'POST', json: 2 })
  await ask(a, '/events/order:long?durationMS=60000&newcomers=true', { method: 'POST', json: 3 })
  t.strictSame(say.args, [
    ['order:new', 1, { durationMS: undefined, newcomers: false }],
    ['order:short', 2, { durationMS: 0, newcomers: undefined }],
    ['order:long', 3, { durationMS: 60_000, newcomers: true }],
  ])
})

t.test('/events streams in the server-sent events format', async (t) => {
  const a = await served(t)
  const events = follow(t, a, '/events', 'text/event-stream')
  const first = events.next()
  await ask(a, '/healthz')
  a.say('x', 'line\nbreak')
  t.equal((await first).value, 'event: say')
  t.equal((await events.next()).value, `data: {"event":"x","data":"line\\nbreak","from":"${a.name}"}`)
})

t.test('at most 128 event streams can be open, and none of them causes a warning', async (t) => {
  const warnings: Error[] = []
  const warned = (warning: Error): void => void warnings.push(warning)
  process.on('warning', warned)
  t.teardown(() => process.off('warning', warned))
  const a = await served(t)
  const streams = Array.from({ length: 128 }, () => follow(t, a, '/events', 'text/event-stream').next())
  for (let status = 0; status !== 503;) ({ status } = await ask(a, '/events', { method: 'HEAD' }))
  a.say('x')
  t.strictSame(new Set((await Promise.all(streams)).map(({ value }) => value as string)), new Set(['event: say']))
  t.strictSame(warnings, [])
})

t.test('/events rejects patterns that are empty or too expensive to match', async (t) => {
  const a = await served(t)
  for (const query of ['hear=', 'hear=**:a:**:b:**', `know=${'x'.repeat(2_000)}`, 'hear=a&'.repeat(17)]) {
    t.match(await ask(a, `/events?${query}`), { status: 400 }, query.slice(0, 20))
  }
})

t.test('/peers, the plain status page and /readyz reflect which peers are up', async (t) => {
  let wall = Date.now()
  const a = await served(t, { clock: { ...systemClock, wall: () => wall } }, ['127.0.0.1:1'])
  t.match(await ask(a, '/readyz'), { status: 503 }, 'has found no other peer')
  t.match(await ask(a, '/healthz'), { status: 200 })
  t.match((await ask(a, '/')).text, /- <a href="http:\/\/127\.0\.0\.1:1">127\.0\.0\.1:1<\/a> last seen never/)
  const b = new Telepathine(0, [a.name], { metadata: { role: 'db' } })
  t.teardown(() => b.stop())
  await b.start().ready()
  await new Promise((resolve) => a.once('peer:start', resolve))
  await until(() => getPeerPort(a).hasJoined)
  const waiting = { status: 503, json: { error: { code: 'ERR_ADDRESS', message: /is waiting for its seeds/ } } }
  t.match(await ask(a, '/readyz'), waiting, 'the peer that is up is not one of its seeds')
  const members = (await ask(a, '/peers')).json as { name: string }[]
  t.match(
    members.find((member) => member.name === b.name),
    { state: 'alive', self: false, metadata: { role: 'db' } },
  )
  t.match(
    members.find((member) => member.name === a.name),
    { state: 'alive', self: true },
  )
  wall += 62_000
  const page = await ask(a, '/')
  t.match(page.headers['content-type'], /^text\/html/)
  t.match(page.text, new RegExp(`\\+ <a href="http://${b.name}">${b.name}</a> up 1 minutes, 2 seconds`))
  t.match(page.text, /1 active connections/)
  const stopped = new Promise((resolve) => a.once('peer:stop', resolve))
  await b.stop()
  await stopped
  wall += 3_000
  t.match((await ask(a, '/')).text, `- <a href="http://${b.name}">${b.name}</a> last seen 3 seconds ago (left)`)
  t.match((await ask(a, '/')).text, /0 active connections/)
})

t.test('/readyz passes once the seed that a peer is waiting for has started', async (t) => {
  const seed = await served(t)
  await seed.stop()
  const peer = await served(t, {}, [seed.name])
  t.match(await ask(peer, '/readyz'), { status: 503, json: { error: { message: /is still joining/ } } })
  await seed.start().joined()
  await until(() => peer.isComplete)
  t.match(await ask(peer, '/readyz'), { status: 200 })
})

t.test('writes require the HTTP token, and a peer with HTTP disabled does not respond', async (t) => {
  const guarded = await served(t, { http: { token: 'long-secret' } })
  t.match(await ask(guarded, '/state/x', { method: 'PUT', json: 1 }), { status: 401 })
  const authorization = 'Bearer long-secret'
  t.match(await ask(guarded, '/state/x', { method: 'PUT', json: 1, headers: { authorization } }), { status: 204 })
  const silent = await served(t, { http: false })
  await t.rejects(ask(silent, '/peers'))
})

t.test('the /hello route is available only with the http.legacy option', async (t) => {
  const a = await served(t)
  t.match(await ask(a, '/hello/127.0.0.9/99', { method: 'POST', json: {} }), { status: 404 })
  const old = await served(t, { http: { legacy: true } })
  const { status, json } = await ask(old, '/hello/127.0.0.9/99', { method: 'POST', json: {} })
  t.equal(status, 200)
  t.match(json, { '127.0.0.9:99': { firstSeen: -1, lastSeen: -1, down: true }, [old.name]: { down: false } })
  t.match(await ask(old, '/hello/%3Cscript%3E/99', { method: 'POST', json: {} }), { status: 400 })
  t.match((await ask(old, '/')).text, /- <a href="http:\/\/127\.0\.0\.9:99">/)
})

t.test('/openapi.json describes the routes', async (t) => {
  const a = await served(t)
  const { json } = await ask(a, '/openapi.json')
  t.match(json, { openapi: /^3\.1/, paths: { '/state/{key}': { get: Object, put: { security: [{ token: [] }] } } } })
})

t.test('a peer closes its HTTP connections on shutdown, and serves again after a restart', async (t) => {
  const a = await served(t)
  const idle = connect(a.port, '127.0.0.1')
  idle.write('GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n')
  await once(idle, 'data')
  await Promise.all([once(idle, 'close'), a.stop()])
  await a.start().ready()
  t.match(await ask(a, '/healthz'), { status: 200 })
})

async function known(peer: Telepathine, owner: string, key: string): Promise<void> {
  for await (const each of peer.watch(key, { signal: AbortSignal.timeout(10_000) })) if (each.peer === owner) return
}

t.test('a HEAD request for a stream finishes, and the connection serves the next request', async (t) => {
  const { port } = await served(t)
  const socket = connect(port, '127.0.0.1').setEncoding('utf8')
  t.teardown(() => socket.destroy())
  let text = ''
  const both = new Promise<void>((resolve) =>
    socket.on('data', (chunk: string) => {
      text += chunk
      if (text.includes('"ok"')) resolve()
    }),
  )
  const host = 'HTTP/1.1\r\nHost: localhost\r\n\r\n'
  socket.write(`HEAD /events ${host}GET /healthz ${host}`)
  await both
  t.match(text, /^HTTP\/1\.1 200[^]*text\/event-stream[^]*HTTP\/1\.1 200/)
})

t.test("health checks accept HAProxy's OPTIONS request, which has no Host header", async (t) => {
  const peer = await served(t)
  const statusOf = async (path: string): Promise<string | undefined> => {
    const socket = connect(peer.port, '127.0.0.1').setEncoding('utf8')
    socket.write(`OPTIONS ${path} HTTP/1.0\r\n\r\n`)
    return (await socket.toArray()).join('').split(' ')[1]
  }
  t.strictSame(await Promise.all(['/healthz', '/readyz', '/peers'].map(statusOf)), ['200', '200', '403'])
  void peer.stop({ drainMS: 600_000 })
  t.strictSame(await Promise.all(['/healthz', '/readyz'].map(statusOf)), ['200', '503'])
})

t.test('a draining peer is not ready, but serves requests until it stops', async (t) => {
  const peer = await served(t)
  peer.set('key', 1)
  t.match(await ask(peer, '/readyz'), { status: 200 })
  const stopped = peer.stop({ drainMS: 600_000 })
  t.match(await ask(peer, '/readyz'), { status: 503, json: { error: { code: 'ERR_DRAINING' } } })
  t.match(await ask(peer, '/state/key'), { status: 200, headers: { connection: 'close' } })
  t.ok(peer.set('key', 2), 'writing still works')
  await peer.stop()
  await stopped
  t.throws(() => peer.set('key', 3), { code: 'ERR_STOPPED' })
  t.throws(() => peer.stop({ drainMS: -1 }), { code: 'ERR_OPTION' })
})

t.test("/state reports version 2 for a peer's first key, regardless of internal writes", async (t) => {
  const peer = await served(t)
  peer.set('first', 1)
  peer.set('second', 2)
  t.match(await ask(peer, '/state/first'), { json: { version: 2 } })
  t.match(await ask(peer, '/state/second'), { json: { version: 3 } })
})
