import { once } from 'node:events'
import { mkdtemp, rm } from 'node:fs/promises'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { systemClock, type Clock } from '../../../lib/common/time/clock.js'
import { LiveCloseCode, sampleIntervalMs } from '../../../lib/http/live/protocol.js'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { ask, served } from '../fixtures/ask.js'
import { Stage } from '../../dashboard/fixtures/stage.js'
import { until } from '../../fixtures/until.js'
import { FeedClient } from './fixtures/feed-client.js'
import { long } from '../../fixtures/long.js'

t.test('the feed shows peers that join, change and leave', async (t) => {
  const a = await served(t, { metadata: { role: 'db' } })
  const client = await new FeedClient(t, a).hello()
  await client.until(() => client.mirror.peers.size === 1)
  t.match(client.mirror.self, { name: a.name, writes: 'open', phiThreshold: 8 })
  t.match(client.mirror.peers.get(a.name), { state: 'alive', metadata: '{"role":"db"}', phi: null, keys: 0 })
  const b = await served(t, {}, [a.name])
  await client.until(() => client.mirror.peers.get(b.name)?.state === 'alive')
  await client.until(() => client.mirror.peers.get(b.name)?.phi !== null)
  b.set('x', 1)
  await client.until(() => client.mirror.peers.get(b.name)?.keys === 1)
  await b.stop()
  await client.until(() => client.mirror.peers.get(b.name)?.state === 'left')
  t.pass()
})

t.test('the feed searches keys by name and reports their changes', async (t) => {
  const a = await served(t)
  const b = await served(t, {}, [a.name])
  a.set('price:tea', 3)
  b.set('Price:milk', { n: 1 })
  b.set('other', true)
  const client = await new FeedClient(t, a).hello({ keys: { text: 'price' } })
  const [tea, milk] = [`${a.name} price:tea`, `${b.name} Price:milk`]
  await client.until(() => client.keys.get(tea) === '3' && client.keys.get(milk) === '{"n":1}')
  t.equal(client.keys.size, 2)
  a.set('price:tea', 4)
  b.delete('Price:milk')
  await client.until(() => client.keys.get(tea) === '4' && !client.keys.has(milk))
  a.delete('price:tea')
  await client.until(() => client.keys.size === 0)
  a.set('price:short', 1)
  await client.until(() => client.keys.size === 1)
  a.set('price:short', 1, Date.now() + 300)
  await client.until(() => client.keys.size === 0)
  client.say({ type: 'want', want: { keys: { peer: b.name } } })
  await client.until(() => client.keys.size === 1 && client.keys.get(`${b.name} other`) === 'true')
  a.set('other', 1)
  client.say({ type: 'want', want: { keys: null, stream: { kinds: ['set'] } } })
  await client.read()
  b.set('more', 1)
  await client.until(() => client.activity.some(({ name }) => name === 'more'))
  t.equal(client.keys.size, 1, 'the search has finished')
})

t.test('the feed streams the activity entries that match the filter', async (t) => {
  const a = await served(t)
  const b = await served(t, {}, [a.name])
  const client = await new FeedClient(t, a).hello({ stream: { text: 'ORDER', kinds: ['say', 'set', 'delete'] } })
  await client.until(() => client.mirror.peers.size === 2)
  b.say('order:new', { id: 1 })
  b.say('noise')
  a.say('order:own', [1, 2])
  a.set('order:key', 'value')
  a.delete('order:key')
  await client.until(() => client.activity.length === 4)
  const reported = client.activity.map(({ kind, peer, name, text }) => [kind, peer, name, text])
  t.strictSame(
    reported.filter(([, peer]) => peer === b.name),
    [['say', b.name, 'order:new', '{"id":1}']],
  )
  t.strictSame(
    reported.filter(([, peer]) => peer === a.name),
    [
      ['say', a.name, 'order:own', '[1,2]'],
      ['set', a.name, 'order:key', '"value"'],
      ['delete', a.name, 'order:key', ''],
    ],
  )
})

t.test("the feed shows other peers' services with their statistics", async (t) => {
  const a = await served(t)
  const b = await served(t, {}, [a.name])
  const work = new Dispatcher(b)
  work.serve('sum', (n: number) => n + 1, { tags: ['fast'], version: '2', concurrency: 3 })
  const caller = new Dispatcher(a)
  const client = await new FeedClient(t, a).hello()
  const row = () => client.mirror.workers.get(`${b.name} sum`)
  await client.until(row)
  t.match(row(), { service: 'sum', peer: b.name, version: '2', tags: 'fast', concurrency: 3 })
  await Promise.all(Array.from({ length: 20 }, (_, n) => caller.request('sum', n)))
  await client.until(() => (row()?.calls ?? 0) > 0)
  t.match(row(), { running: 0, waiting: 0, errors: 0, refused: 0, p50: Number, p99: Number })
  await caller.stop()
  await work.stop()
  await client.until(() => row() === undefined)
})

t.test('the feed shows queue depths from one shared query, and keeps updating if that query hangs', async (t) => {
  const folder = await mkdtemp(join(tmpdir(), 'telepathine-live-'))
  const queue = await openQueue(`file:${folder}`)
  t.teardown(async () => {
    await queue.close()
    await rm(folder, { recursive: true, force: true })
  })
  const { engine } = queue
  const depths = engine.depths.bind(engine)
  let asked = 0
  let fail: ((error: Error) => void) | undefined
  let isAway = false
  engine.depths = () => {
    asked++
    return isAway ? new Promise((_, reject) => (fail = reject)) : depths()
  }
  const a = await served(t)
  const one = await new FeedClient(t, a).hello({ keys: {} })
  await one.until(() => one.mirror.self)
  t.strictSame([one.mirror.queue, one.mirror.queues.size], [null, 0])

  const began = performance.now()
  const work = new Dispatcher(a, { queue })
  await one.until(() => one.mirror.queue !== null)
  const two = await new FeedClient(t, a).hello()
  const clients = [one, two]
  for (const waiting of [1, 2, 3]) {
    await work.enqueue('invoice', waiting)
    for (const client of clients) await client.until(() => client.mirror.queues.get('invoice')?.waiting === waiting)
  }
  const invoice = {
    key: 'invoice',
    waiting: 3,
    delayed: 0,
    running: 0,
    dead: 0,
    unreadable: 0,
    isPaused: false,
    perSecond: null,
    concurrency: null,
    groupConcurrency: null,
    otherQueues: '',
    workerCount: 0,
    workerNames: '',
    isUnserved: true,
    oldestDueAt: Math.floor((await work.jobs('invoice')).jobs[0]!.enqueuedAt),
    atLeast: '',
  }
  t.strictSame([...two.mirror.queues.values()], [invoice])
  const seconds = (performance.now() - began) / 1_000
  t.ok(asked >= 3 && asked <= seconds + 1, `${asked} times in ${seconds} s`)

  isAway = true
  for (const client of clients) await client.until(() => typeof client.mirror.queue?.silentSince === 'number')
  t.equal(two.mirror.queues.get('invoice')?.waiting, 3, 'the last known count')
  a.set('while:away', 1)
  await one.until(() => one.keys.size === 1)
  isAway = false
  fail?.(new Error('the server is gone'))
  for (const client of clients) await client.until(() => client.mirror.queue?.silentSince === null)
  await work.stop()
  for (const client of clients) {
    await client.until(() => client.mirror.queue === null && client.mirror.queues.size === 0)
  }
})

t.test('the feed shows a crashed peer as suspected and then as dead', async (t) => {
  const stage = await new Stage(12).open(t)
  const client = await new FeedClient(t, stage).hello({ stream: { kinds: ['rumour', 'peer'] } })
  await client.until(() => client.mirror.peers.size === 12)
  const lost = stage.others[5]?.name ?? ''
  stage.others[5]?.crash(true)
  await client.until(() => client.mirror.peers.get(lost)?.state === 'suspect')
  const about = () => [...client.mirror.rumours.values()].filter((update) => update.about === lost)
  await client.until(() => about().some(({ verdict, stands }) => verdict === 'suspect' && stands))
  t.ok((client.mirror.peers.get(lost)?.phi ?? 8) >= 8, 'phi is above the threshold, if this peer is an observer')
  await client.until(() => client.mirror.peers.get(lost)?.state === 'dead')
  await client.until(() => about().some(({ verdict }) => verdict === 'dead'))
  await client.until(() => client.activity.some(({ kind }) => kind === 'peer'))
  const reported = (name: string) => client.activity.filter((each) => each.kind === 'rumour' && each.name === name)
  await client.until(() => reported('suspect').length > 0 && reported('dead').length > 0)
  t.ok(reported('dead').every(({ peer, text }) => peer === lost && text !== lost))
  t.match(
    client.activity.find(({ kind }) => kind === 'peer'),
    { peer: lost, name: 'dead' },
  )
})

t.test('suspicions raised before the first client connected are listed, but not streamed as new', async (t) => {
  const a = await served(t)
  const suspicion = (about: string, ageMs: number) => {
    return { id: about, by: a.name, about, verdict: 'suspect' as const, at: Date.now() - ageMs, stands: true }
  }
  const suspicions = [suspicion('old:1', 100)]
  t.capture(getPeerPort(a).state, 'membershipMessages', () => suspicions)
  const client = await new FeedClient(t, a).hello({ stream: { kinds: ['rumour'] } })
  await client.until(() => client.mirror.rumours.size === 1)
  suspicions.push(suspicion('late:1', 50_000), suspicion('new:1', 0))
  await client.until(() => client.activity.some(({ peer }) => peer === 'new:1'))
  t.strictSame([client.activity.length, client.mirror.rumours.size], [1, 3])
})

t.test('the first feed client sees a failure report even if the reporting peer has since restarted', async (t) => {
  const a = await served(t)
  const suspicion = { id: 'a', by: 'gone:1', about: 'lost:1', verdict: 'dead', incarnation: 1, beat: 1 }
  const logs = [[{ ...suspicion, at: Date.now(), stands: true }]]
  t.capture(getPeerPort(a).state, 'membershipMessages', () => logs.shift() ?? [])
  await until(() => logs.length === 0)
  const client = await new FeedClient(t, a).hello({})
  await client.until(() => client.mirror.rumours.size === 1)
  t.match([...client.mirror.rumours.values()], [{ by: 'gone:1', about: 'lost:1', verdict: 'dead' }])
})

t.test('changing the subscription keeps pending activity entries that still match', async (t) => {
  const a = await served(t)
  const client = await new FeedClient(t, a).hello({ stream: {} })
  await client.read()
  a.say('first')
  await client.until(() => client.activity.length === 1)
  a.say('order')
  client.say({ type: 'want', want: { stream: { kinds: ['say'] } } })
  await client.read()
  a.say('last')
  await client.until(() => client.activity.at(-1)?.name === 'last')
  t.equal(client.activity.map(({ name }) => name).join(), 'first,order,last')
})

t.test('invalid, oversized or too frequent client messages close the connection', async (t) => {
  const a = await served(t)
  const rude = new FeedClient(t, a)
  await once(rude.socket, 'open')
  rude.say({ type: 'want', want: {} })
  t.equal(await rude.closed(), LiveCloseCode.badRequest)
  const old = await new FeedClient(t, a).hello({}, { version: 0 })
  t.equal(await old.closed(), LiveCloseCode.version)
  const odd = await new FeedClient(t, a).hello({ keys: { text: 7 as never } })
  t.equal(await odd.closed(), LiveCloseCode.badRequest)
  const loud = await new FeedClient(t, a).hello()
  for (let i = 0; i < 60; i++) loud.say({ type: 'want', want: { stream: null } })
  t.equal(await loud.closed(), LiveCloseCode.badRequest)
  const large = await new FeedClient(t, a).hello({}, { token: 'x'.repeat(10_000) })
  t.equal(await large.closed(), 1009)
})

t.test("a private peer's feed requires the token", async (t) => {
  const a = await served(t, { http: { token: 'long-secret', private: true } })
  t.equal(await (await new FeedClient(t, a).hello()).closed(), LiveCloseCode.unauthorized)
  t.equal(await (await new FeedClient(t, a).hello({}, { token: 'wrong-secret' })).closed(), LiveCloseCode.unauthorized)
  const withToken = await new FeedClient(t, a).hello({}, { token: 'long-secret' })
  await withToken.until(() => withToken.mirror.self)
  t.equal(withToken.mirror.self?.writes, 'token')
  const header = await new FeedClient(t, a, { authorization: 'Bearer long-secret' }).hello()
  await header.until(() => header.mirror.self)
})

t.test('at most 64 clients can use the feed', async (t) => {
  const a = await served(t)
  const clients = await Promise.all(Array.from({ length: 64 }, () => new FeedClient(t, a).hello()))
  for (const client of clients) await client.until(() => client.mirror.self)
  const refused = new FeedClient(t, a)
  const [, response] = (await once(refused.socket, 'unexpected-response')) as [unknown, { statusCode: number }]
  t.equal(response.statusCode, 503)
  const [first] = clients
  first?.socket.close()
  await first?.closed()
  const next = await new FeedClient(t, a).hello()
  await next.until(() => next.mirror.self)
})

t.test('ten concurrent key searches share one work limit per event loop iteration, and all finish', async (t) => {
  let compared = 0
  let most = 0
  const asTurn = (run: () => void) => () => {
    compared = 0
    run()
    most = Math.max(most, compared)
  }
  const clock: Clock = {
    ...systemClock,
    after: (ms, run) => systemClock.after(ms, asTurn(run)),
    soon: (run) => systemClock.soon(asTurn(run)),
  }
  const a = await served(t, { clock })
  ;(getPeerPort(a).getInstance(SharedRegistry) as SharedRegistry).counterNames = function* () {
    for (let i = 0; i < 30_000; i++, compared++) yield `${i}`
  }
  const clients = await Promise.all(Array.from({ length: 10 }, () => new FeedClient(t, a).hello({ keys: {} })))
  const hasResult = ({ messages }: FeedClient) =>
    messages.some((message) => message.type === 'delta' && message.keys?.found?.count === 30_000)
  await until(() => clients.every(hasResult))
  t.ok(most > 0 && most <= 5_001, `${most} keys in one event loop iteration`)
})

t.test('subscribing or sampling metrics during a feed update does not lose or duplicate changes', async (t) => {
  let held: (() => void)[] | undefined
  const samplings: (() => void)[] = []
  const clock: Clock = {
    ...systemClock,
    after: (ms, run) => {
      if (ms !== sampleIntervalMs) return systemClock.after(ms, run)
      samplings.push(run)
      return () => undefined
    },
    soon: (run) => {
      let isCancelled = false
      const turn = (): void => {
        if (held) held.push(turn)
        else if (!isCancelled) run()
      }
      systemClock.soon(turn)
      return () => void (isCancelled = true)
    },
  }
  const a = await served(t, { clock })
  const shared = getPeerPort(a).getInstance(SharedRegistry) as SharedRegistry
  const first = await new FeedClient(t, a).hello()
  await first.until(() => first.mirror.self)
  const second = new FeedClient(t, a)
  await once(second.socket, 'open')

  // Pause the feed's next update midway, after it has read the new map.
  const mapSizes = shared.mapSizes.bind(shared)
  shared.mapSizes = () => {
    held ??= []
    return mapSizes()
  }
  a.map('new').set('x', 1)
  await until(() => held !== undefined)
  shared.mapSizes = mapSizes
  second.say({ type: 'hello', version: 1 })
  await second.read()
  for (const sample of samplings.splice(0)) sample()
  const turns = held ?? []
  held = undefined
  for (const turn of turns) turn()

  await until(() => second.messages.some((message) => message.type === 'delta' && message.sample !== undefined))
  await first.read()
  for (const { mirror } of [first, second])
    t.strictSame([mirror.shared.has('map new'), mirror.history.length], [true, 1])
})

t.test('a request with a foreign Origin or Host header cannot open the feed', async (t) => {
  const a = await served(t)
  for (const headers of [{ origin: 'http://evil.example' }, { host: 'evil.example' }]) {
    const foreign = new FeedClient(t, a, headers)
    const [, response] = (await once(foreign.socket, 'unexpected-response')) as [unknown, { statusCode: number }]
    t.equal(response.statusCode, 403)
  }
  const own = await new FeedClient(t, a, { origin: `http://127.0.0.1:${a.port}` }).hello()
  await own.until(() => own.mirror.self)
})

t.test('requests that do not open a WebSocket get an ordinary HTTP response', async (t) => {
  const a = await served(t)
  t.match(await ask(a, '/live'), { status: 426, headers: { upgrade: 'websocket' } })
  const upgrade = { connection: 'Upgrade, HTTP2-Settings', upgrade: 'h2c', 'http2-settings': 'AAMAAABk' }
  t.match(await ask(a, '/healthz', { headers: upgrade }), { status: 200, json: { status: 'ok' } })
  t.match(await ask(a, '/healthz', { headers: { connection: 'upgrade', upgrade: 'websocket' } }), { status: 200 })
  t.match(await ask(a, '/state/x', { method: 'PUT', json: 1, headers: upgrade }), { status: 204 }, 'the body is read')
  const garbage = connect(a.port, '127.0.0.1')
  garbage.write('GET /live HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n')
  const [answer] = (await once(garbage, 'data')) as [Buffer]
  t.match(String(answer), /^HTTP\/1\.1 4\d\d /)
  await once(garbage, 'close')
})

long('a client that does not read uses bounded memory, and later gets the current state', async (t) => {
  const a = await served(t)
  const client = await new FeedClient(t, a).hello({ keys: {}, stream: {} })
  await client.until(() => client.mirror.self)
  const steady = await new FeedClient(t, a).hello({ keys: { text: 'last' } })
  await steady.until(() => steady.mirror.self)
  const { socket } = client.socket as unknown as { _socket: { pause(): void; resume(): void }; socket?: never }
  t.equal(socket, undefined)
  client.socket.pause()
  const filler = 'x'.repeat(200)
  const before = process.memoryUsage().arrayBuffers
  for (let round = 0; round < 40; round++) {
    for (let i = 0; i < 1_000; i++) a.set(`key:${i}`, `${round} ${filler}`)
    await new Promise((resolve) => setImmediate(resolve))
  }
  a.set('last', 1)
  await steady.until(() => steady.keys.size === 1)
  t.ok(process.memoryUsage().arrayBuffers - before < 64 << 20)
  client.socket.resume()
  client.say({ type: 'want', want: { keys: { text: 'last' } } })
  await client.until(() => client.keys.size === 1)
})

t.test('clients are disconnected with close code 1001 when the peer stops', async (t) => {
  const a = await served(t)
  const client = await new FeedClient(t, a).hello()
  await client.until(() => client.mirror.self)
  const closed = client.closed()
  await a.stop()
  t.equal(await closed, 1001)
})
