import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import t, { type Test } from 'tap'
import { type SayOptions, Telepathine, TelepathineError, type TelepathineOptions } from '../lib/index.js'
import { getPeerPort } from '../lib/peer/port.js'
import { withIPv6First } from './fixtures/machine.js'
import { until } from './fixtures/until.js'
import { MemoryTransport, World } from './fixtures/world.js'

type Pair = [Telepathine, Telepathine]

async function pair(seed = 1, options: TelepathineOptions = {}) {
  const world = new World(seed)
  const [a, b] = (await world.cluster(2, options)) as Pair
  return { world, a, b }
}

t.test('accepts a port as a string of digits, and rejects other strings', async (t) => {
  const ports = ['0', '9000', '09000', '65535'].map((port) => new Telepathine(port).port)
  t.strictSame(ports, [0, 9_000, 9_000, 65_535])
  for (const port of ['', ' 9000', '9000\n', '65536', '-1', '+1', '1e3', '0x50', '80.0', ':9000', '９０', '/a.sock']) {
    const message = `port must be an integer from 0 to 65535, got ${JSON.stringify(port)}`
    t.throws(() => new Telepathine(port), { code: 'ERR_PORT', message })
  }
  const peer = await new Telepathine('0').start().ready()
  t.ok(peer.port > 0, 'the system has chosen a port')
  await peer.stop()
})

t.test('the constructor rejects an invalid port, seed or option with a specific error', async (t) => {
  for (const port of [-1, 65_536, 1.5, NaN, null, undefined, ['9000'], 9000n]) {
    t.throws(() => new Telepathine(port as number), { code: 'ERR_PORT' }, String(port))
  }
  for (const seed of [':', '127.0.0.1:', 'nonsense', '1.2.3.4:99999', '', 5]) {
    t.throws(() => new Telepathine(0, [seed as string]), { code: 'ERR_ADDRESS' }, String(seed))
  }
  for (const seeds of [9_000, { address: '10.0.0.1' }]) {
    t.throws(() => new Telepathine(0, seeds as never), { code: 'ERR_ADDRESS', message: /^seeds must be an array/ })
  }
  t.throws(() => new Telepathine(0, [], { gossip: 1 } as TelepathineOptions), { code: 'ERR_OPTION', message: /gossip/ })
  t.throws(() => new Telepathine(0, ['127.0.0.1:']), TelepathineError)
})

t.test('accepts seeds as a comma-separated string', async (t) => {
  const world = new World()
  const seedsOf = async (seeds: string | undefined): Promise<readonly string[]> => {
    const peer = world.peer(0, seeds).start()
    await world.settle(peer.ready())
    return getPeerPort(peer).state.seeds()
  }
  t.strictSame(await seedsOf(':9000'), ['127.0.0.1:9000'])
  t.strictSame(await seedsOf('a.example:1, [::1]:2,:3,\r\n'), ['a.example:1', '[::1]:2', '127.0.0.1:3'])
  for (const none of ['', ' ', ',', undefined]) t.strictSame(await seedsOf(none), [])
  await world.stop()
  for (const seed of ['9001', 'a:1 b:2', 'a:1;b:2']) {
    const message = `address must be host:port, :port or [v6]:port with a port from 1 to 65535, got "${seed}"`
    t.throws(() => new Telepathine(0, `:9000,${seed}`), { code: 'ERR_ADDRESS', message })
  }
})

t.test('a peer on localhost is reachable through a seed like :9000, even if localhost resolves to ::1', async (t) => {
  withIPv6First(t)
  const a = await peerOn(t, 0, [], { address: 'localhost' }).start().ready()
  const b = await peerOn(t, 0, [`:${a.port}`])
    .start()
    .joined()
  t.strictSame(b.livePeers(), [a.name])
})

t.test('a peer has a name both before and after it starts', async (t) => {
  const world = new World()
  t.match(world.peer(9_000), { name: '127.0.0.1:9000', peer_name: '127.0.0.1:9000', address: '127.0.0.1', port: 9_000 })
  t.equal(world.peer(9_000, [], { address: '::1' }).name, '[::1]:9000')
  const any = world.peer(0).start()
  await world.settle(any.ready())
  t.match(any.name, /^127\.0\.0\.1:[1-9]\d+$/)
  t.equal(any.name, `127.0.0.1:${any.port}`)
  await world.stop()
})

t.test('start() calls its callback, emits the start event, and resolves ready(), in that order', async (t) => {
  const world = new World()
  const order: unknown[] = []
  const peer = world.peer(9_000)
  const ready = peer.ready().then((self) => order.push('ready', self === peer))
  peer.on('start', function (self) {
    order.push('start', this === peer && self === peer)
  })
  t.equal(
    peer.start(function (self) {
      order.push('callback', this === peer && self === peer)
    }),
    peer,
  )
  await world.settle(ready)
  t.strictSame(order, ['callback', true, 'start', true, 'ready', true])
  peer.start(() => order.push('already'))
  await world.run(1)
  t.strictSame(order.slice(6), ['already'], 'who starts a running peer is called back, and nothing else happens')
  await world.stop()
})

t.test('other peers emit the right events when a key is set, expires or is deleted', async (t) => {
  const { world, a, b } = await pair()
  const heard: unknown[] = []
  const expiresAt = world.clock.wall() + 200
  /**
   * Rounds a time within 5 ms of `expiresAt` to that value. An expiry is sent as the remaining TTL, so latency makes it
   * slightly later on the receiver.
   */
  const onTime = (at: unknown): unknown => (Math.abs(Number(at) - expiresAt) <= 5 ? expiresAt : at)
  b.on('set', function (...args) {
    heard.push([this === b && this.event, ...args.map(onTime)])
  })
  b.on('set:k:*', function (this: Telepathine, ...args: unknown[]) {
    heard.push([this.event, ...args.map(onTime)])
  })
  b.know('k:v', function (peer, value, key, until) {
    heard.push([this === b && this.event, peer, value, key, onTime(until), this.getRemote(peer, key)])
  })
  b.on('delete', (...args) => heard.push(['delete', ...args]))
  b.on('key:expired', (...args) => heard.push(['expired', ...args.map(onTime)]))
  a.on('key:expired', (...args) => heard.push(['own expired', ...args.map(onTime)]))
  a.onAny((name) => {
    if (name !== 'key:expired') heard.push(`a: ${String(name)}`)
  })
  t.equal(a.set('k:v', { deep: [1] }, expiresAt), true)
  await world.run(100)
  t.strictSame(heard.splice(0), [
    ['k:v', a.name, { deep: [1] }, 'k:v', expiresAt, { deep: [1] }],
    ['set', a.name, 'k:v', { deep: [1] }, expiresAt],
    ['set:k:v', a.name, { deep: [1] }, expiresAt],
  ])
  t.strictSame(a.get('k:v'), { deep: [1] })
  t.strictSame(b.getRemote(a.name, 'k:v'), { deep: [1] })
  t.strictSame([...b.entries(a.name)], [['k:v', { deep: [1] }]])
  t.strictSame([...a.entries()], [...b.entries(a.name)])
  t.equal(b.get('k:v'), undefined, 'each peer has its own keys')
  await world.run(200)
  t.strictSame(heard.splice(0).sort(), [
    ['expired', a.name, 'k:v', { deep: [1] }, expiresAt],
    ['own expired', a.name, 'k:v', { deep: [1] }, expiresAt],
  ])
  t.strictSame([a.get('k:v'), a.keys(), b.getRemoteKeys(a.name)], [undefined, [], []])

  a.set('gone', 1)
  await world.run(100)
  heard.length = 0
  t.strictSame([a.delete('gone'), a.delete('gone')], [true, false])
  await world.run(100)
  t.strictSame(heard, [['delete', a.name, 'gone']])
  t.equal(b.getRemote(a.name, 'gone'), undefined)
  await world.stop()
})

t.test('an event reaches other peers once and in order, including those that join before it expires', async (t) => {
  const { world, a, b } = await pair()
  const heard: unknown[] = []
  b.hear('news:*', function (data, from) {
    heard.push([this === b && this.event, data, from === a.name])
  })
  b.hearOnce('news:*', (data) => heard.push(`once ${String(data)}`))
  b.on('say:news:*', function (this: Telepathine, data: unknown, from: unknown) {
    heard.push([this.event, data, from === a.name])
  })
  a.hear('**', () => heard.push('own'))
  a.say('news:x', 1)
  a.say('news:y')
  a.say('short', 'late?', 100)
  await world.run(500)
  t.strictSame(heard.splice(0), [
    ['news:x', 1, true],
    'once 1',
    ['say:news:x', 1, true],
    ['news:y', undefined, true],
    ['say:news:y', undefined, true],
  ])
  const late = world.peer(0, [a.name])
  late.hear('**', function (data) {
    heard.push([this.event, data])
  })
  late.start()
  await world.run(2_000)
  t.strictSame(heard, [
    ['news:x', 1],
    ['news:y', undefined],
  ])
  await world.stop()
})

const hostile = [
  '*',
  '**',
  '__proto__',
  'constructor',
  'toString',
  '_listeners',
  'a::b',
  ':',
  'prototype',
  'hasOwnProperty',
]

t.test('special names such as __proto__ and * work as ordinary key and event names', async (t) => {
  const { world, a, b } = await pair()
  const known: string[] = []
  const heard: string[] = []
  const plain: string[] = []
  b.know('**', function (_peer, value, key) {
    t.equal(this.event, key)
    t.equal(value, `value of ${key}`)
    known.push(key)
  })
  b.hear('**', function () {
    heard.push(this.event)
  })
  b.on('set', (_peer, key) => plain.push(key))
  for (const name of ['other', 'b', 'set', 'say']) {
    b.know(name, () => t.fail(name))
    b.hear(name, () => t.fail(name))
    b.on(`set:${name}`, () => t.fail(name))
    b.on(`say:${name}`, () => t.fail(name))
  }
  for (const name of hostile) {
    a.set(name, `value of ${name}`)
    a.say(name, name)
  }
  await world.run(200)
  t.strictSame(known, hostile)
  t.strictSame(heard, hostile)
  t.strictSame(plain, hostile)
  t.strictSame(b.getRemoteKeys(a.name).sort(), [...hostile].sort())
  t.strictSame(Object.keys(Object.prototype), [])

  let exact = 0
  for (const name of ['__proto__', 'constructor', '_listeners', 'a::b', ':']) {
    b.know(name, () => exact++)
    a.set(name, `value of ${name}`)
  }
  await world.run(200)
  t.equal(exact, 5)
  await world.stop()
})

t.test('handlers can be removed, even while they are running', async (t) => {
  const { world, a, b } = await pair()
  const calls: string[] = []
  const off = b.know('k', () => calls.push('known'))
  const offSelf: () => void = b.know('k', () => {
    calls.push('self')
    offSelf()
  })
  const offHear = b.hear('e', () => calls.push('heard'))
  const offOnce = b.hearOnce('e', () => calls.push('once'))
  offOnce()
  a.set('k', 1)
  a.say('e')
  await world.run(50)
  t.strictSame(calls.splice(0), ['known', 'self', 'heard'])
  off()
  off()
  offHear()
  a.set('k', 2)
  a.say('e')
  await world.run(50)
  t.strictSame(calls, [])
  await world.stop()
})

t.test('a handler that throws or rejects does not affect other handlers, and its error is emitted', async (t) => {
  const { world, a, b } = await pair()
  const errors: string[] = []
  const calls: string[] = []
  b.know('k', () => {
    throw new Error('know')
  })
  b.know('k', async () => Promise.reject(new Error('async')))
  b.on('set', () => {
    throw new Error('on')
  })
  b.know('k', () => calls.push('known'))
  b.on('set:k', () => calls.push('set:k'))
  a.set('k', 1)
  await world.run(50)
  t.strictSame(calls, ['known', 'set:k'], 'also without a listener of error')
  b.on('error', (error) => errors.push(error.message))
  a.set('k', 2)
  await world.run(50)
  t.strictSame(errors.sort(), ['async', 'know', 'on'])
  t.strictSame(b.livePeers(), [a.name])
  await world.stop()
})

t.test('membership events fire and peer lists update as peers join, leave, fail and are forgotten', async (t) => {
  const world = new World()
  const events: unknown[] = []
  const a = world.peer(9_000).start()
  await world.settle(a.ready())
  a.on('peer:new', (info) => events.push(['new', info]))
  a.on('peer:start', (name) => events.push(['start', name]))
  a.on('peer:stop', (name, reason) => events.push(['stop', name, reason]))
  a.on('peer:forgotten', (name) => events.push(['forgotten', name]))
  const b = world.peer(9_001, [':9000'], { metadata: { role: 'b' } }).start()
  await world.until(() => a.livePeers().length === 1)
  const incarnation = world.wallOffset + world.now
  t.match(events.splice(0), [
    ['new', { name: b.name, address: '127.0.0.1', port: 9_001, metadata: { role: 'b' } }],
    ['start', b.name],
  ])
  t.strictSame([a.allPeers(), a.livePeers(), a.deadPeers()], [[b.name], [b.name], []])
  const stopping = b.stop()
  await world.run(30)
  t.strictSame(events.splice(0), [['stop', b.name, 'left']])
  t.strictSame([a.allPeers(), a.livePeers(), a.deadPeers()], [[b.name], [], [b.name]])
  await world.settle(stopping)

  const again = world.peer(9_001, [':9000']).start()
  await world.until(() => a.livePeers().length === 1)
  t.match(events.splice(0), [
    ['new', { name: b.name, metadata: undefined }],
    ['start', b.name],
  ])
  t.ok(world.wallOffset + world.now >= incarnation)
  world.transports.get(again.name)?.crash()
  await world.until(() => a.deadPeers().length === 1, 20_000)
  t.strictSame(events.splice(0), [['stop', b.name, 'failed']])
  await world.run(16 * 60_000)
  t.strictSame(events, [['forgotten', b.name]])
  t.strictSame([a.allPeers(), a.getRemoteKeys(b.name)], [[], []])
  await world.stop()
})

t.test("a new peer that reuses an address does not inherit the previous peer's keys", async (t) => {
  const world = new World()
  const a = world.peer(9_000).start()
  const b = world.peer(9_001, [':9000']).start()
  b.set('old', 1)
  await world.until(() => a.getRemote(b.name, 'old') === 1)
  await world.settle(b.stop())
  const reborn = world.peer(9_001, [':9000']).start()
  reborn.set('new', 2)
  await world.until(() => a.getRemote(b.name, 'new') === 2)
  t.strictSame(a.getRemoteKeys(b.name), ['new'])
  await world.stop()
})

t.test('reading an unknown peer returns no keys, and allPeers() excludes the local peer', async (t) => {
  const { world, a } = await pair()
  a.set('k', 1)
  t.strictSame([a.getRemote('1.2.3.4:5', 'k'), a.getRemoteKeys('x'), [...a.entries('x')]], [undefined, [], []])
  t.strictSame([a.getRemote(a.name, 'k'), a.getRemoteKeys(a.name)], [1, ['k']])
  t.notOk(a.allPeers().includes(a.name))
  await world.stop()
})

t.test('addPeer() connects to a new address, and returns false for the local peer or a known one', async (t) => {
  const world = new World()
  const a = world.peer(9_000).start()
  const b = world.peer(9_001).start()
  await world.settle(Promise.all([a.ready(), b.ready()]))
  t.strictSame([a.addPeer(':9000'), a.addPeer('localhost:9000'), a.addPeer(a.name)], [false, false, false])
  t.equal(a.addPeer(':9001'), true)
  await world.until(() => b.livePeers().length === 1)
  t.equal(a.addPeer(':9001'), false)
  t.throws(() => a.addPeer(':'), { code: 'ERR_ADDRESS' })
  await world.stop()
})

t.test('joined() resolves after the initial sync, and rejects if the peer stops', async (t) => {
  const { world, a } = await pair()
  for (let i = 0; i < 1_000; i++) a.set(`key ${i}`, 'x'.repeat(100))
  await world.run(1_000)
  const c = world.peer(9_100, [a.name])
  const joined = c.joined()
  let known = 0
  c.know('**', () => known++)
  await world.settle(c.start().ready())
  t.equal(known, 0)
  t.equal(await world.settle(joined), c)
  t.equal(known, 1_000)
  t.equal(c.getRemoteKeys(a.name).length, 1_000)
  t.equal(await world.settle(c.joined()), c, 'it stays resolved')
  await world.settle(c.stop())
  await t.rejects(c.joined(), { code: 'ERR_STOPPED' })
  const again = c.start().joined()
  await world.settle(c.stop())
  await t.rejects(again, { code: 'ERR_STOPPED' })
  await world.stop()
})

t.test('joined() waits for a seed added with addPeer()', async (t) => {
  const { world, a } = await pair()
  a.set('key', 1)
  const c = world.peer(9_100).start()
  await world.settle(c.joined())
  c.addPeer(a.name)
  await world.settle(c.joined())
  t.equal(c.getRemote(a.name, 'key'), 1)
  await world.stop()
})

t.test('joining peers receive unexpired events, unless they were sent with newcomers: false', async (t) => {
  const { world, a, b } = await pair()
  const heard: unknown[] = []
  b.hear('**', (data) => heard.push(['b', data]))
  a.say('e', 'for all', { durationMS: 5_000 })
  a.say('e', 'for b', { newcomers: false, buffer: true })
  a.say('e', 'short', { durationMS: 1_000 })
  await world.run(2_000)
  const c = world.peer(9_100, [a.name])
  c.say('e', 'from c', { newcomers: false })
  c.hear('**', (data) => heard.push(['c', data]))
  c.start()
  await world.run(1_000)
  t.strictSame(heard, [
    ['b', 'for all'],
    ['b', 'for b'],
    ['b', 'short'],
    ['c', 'for all'],
    ['b', 'from c'],
  ])
  await world.stop()
})

t.test('retries a seed until it responds', async (t) => {
  const world = new World()
  const a = world.peer(9_000, [':9000', ':9001']).start()
  await world.run(60_000)
  t.strictSame(a.livePeers(), [])
  world.peer(9_001).start()
  await world.until(() => a.livePeers().length === 1, 5_000)
  await world.stop()
})

t.test('rejects invalid keys, values and times with an error code, and changes nothing', async (t) => {
  const { world, a, b } = await pair(1, { maxKeyBytes: 16, maxValueBytes: 100 })
  const refused: [() => unknown, string][] = [
    [() => a.set('', 1), 'ERR_KEY'],
    [() => a.set(5 as unknown as string, 1), 'ERR_KEY'],
    [() => a.delete(undefined as unknown as string), 'ERR_KEY'],
    [() => a.say('', 1), 'ERR_KEY'],
    [() => a.know('', () => 1), 'ERR_KEY'],
    [() => a.set('é'.repeat(9), 1), 'ERR_TOO_LARGE'],
    [() => a.say('x'.repeat(17), 1), 'ERR_TOO_LARGE'],
    [() => a.set('k', 'x'.repeat(99)), 'ERR_TOO_LARGE'],
    [() => a.say('e', 'x'.repeat(99)), 'ERR_TOO_LARGE'],
    [() => a.set('k', () => 1), 'ERR_VALUE'],
    [() => a.say('e', Symbol('s')), 'ERR_VALUE'],
    [() => a.set('k', 1, NaN), 'ERR_VALUE'],
    [() => a.set('k', 1, 'soon' as unknown as number), 'ERR_VALUE'],
    [() => a.say('e', 1, NaN), 'ERR_OPTION'],
    [() => a.say('e', 1, -1), 'ERR_OPTION'],
    [() => a.say('e', 1, { durationMS: -1 }), 'ERR_OPTION'],
    [() => a.say('e', 1, { newcomers: 0 as unknown as boolean }), 'ERR_OPTION'],
    [() => a.say('e', 1, { newcomer: false } as SayOptions), 'ERR_OPTION'],
    [() => a.after(NaN, () => 1), 'ERR_OPTION'],
    [() => a.every(2 ** 31, () => 1), 'ERR_OPTION'],
    [() => a.hear('e', undefined as unknown as () => void), 'ERR_OPTION'],
    [() => a.start('now' as unknown as () => void), 'ERR_OPTION'],
    [() => a.watch('k', { buffer: 0 }), 'ERR_OPTION'],
  ]
  for (const [call, code] of refused) t.throws(call, { code }, String(call))
  t.equal(a.set('é'.repeat(8), 'x'.repeat(98)), true, 'an entry that just fits is accepted')
  a.set('forever', 1, Infinity)
  a.set('over', 1, world.clock.wall() - 1)
  await world.run(100)
  t.strictSame(a.keys().sort(), ['forever', 'é'.repeat(8)])
  t.strictSame(b.getRemoteKeys(a.name).sort(), ['forever', 'é'.repeat(8)])
  await world.stop()
})

t.test('say() returns false under backpressure, and set() throws at the hard limit', async (t) => {
  const { world, a, b } = await pair()
  let drains = 0
  let heard = 0
  a.on('drain', () => drains++)
  b.hear('bulk', () => heard++)
  const data = Buffer.alloc(256 << 10)
  let said = 0
  while (a.say('bulk', data)) said++
  said++
  t.ok(said > 1 && said < 40, `${said} before it was too much`)
  t.throws(
    () => {
      for (; said < 1_000; said++) a.set(`k${said}`, data)
    },
    { code: /ERR_OVERLOAD|ERR_TOO_LARGE/ },
  )
  await world.until(() => drains > 0, 60_000)
  t.equal(a.say('small', 1), true)
  await world.run(1_000)
  t.ok(heard > 1)
  await world.stop()
})

t.test('after() and every() callbacks run only while the peer is running, and are bound to the peer', async (t) => {
  const world = new World()
  const calls: string[] = []
  const peer = world
    .peer(9_000)
    .after(100, function () {
      calls.push(`after ${this.peer_name}`)
    })
    .every(40, () => calls.push('every'))
  await world.run(500)
  t.strictSame(calls, [])
  peer.start()
  await world.run(110)
  t.strictSame(calls.splice(0), ['every', 'every', 'after 127.0.0.1:9000'])
  await world.settle(peer.stop())
  await world.run(500)
  t.strictSame(calls.splice(0), [])
  peer.start()
  await world.run(110)
  t.strictSame(calls, ['every', 'every'], 'what was done once is done')
  await world.stop()
})

t.test('watch() and listen() iterate until they are aborted or the peer stops', async (t) => {
  const { world, a, b } = await pair()
  const controller = new AbortController()
  const watching = b.watch('k:*', { signal: controller.signal })
  const listening = b.listen('**')
  a.set('k:1', 'v', world.clock.wall() + 10_000)
  a.set('other', 1)
  a.say('e:f', [1])
  await world.run(50)
  t.match(await watching.next(), { done: false, value: { peer: a.name, key: 'k:1', value: 'v', expiresAt: Number } })
  t.strictSame((await listening.next()).value, { event: 'e:f', data: [1], from: a.name })
  const waiting = watching.next()
  controller.abort()
  t.equal((await waiting).done, true)
  const seen: unknown[] = []
  const loop = (async () => {
    for await (const { event } of listening) seen.push(event)
  })()
  a.say('last')
  await world.run(50)
  await world.settle(b.stop())
  await world.settle(loop)
  t.strictSame(seen, ['last'])
  await world.stop()
})

t.test('a restarted peer keeps its keys and handlers, without duplicating them', async (t) => {
  const { world, a, b } = await pair()
  const events: string[] = []
  const heard: unknown[] = []
  b.on('start', () => events.push('start'))
  b.on('stop', (peer) => events.push(`stop ${String(peer === b)}`))
  b.hear('e', (data) => heard.push(data))
  b.set('mine', 1)
  await world.run(50)
  const first = b.stop()
  await world.settle(Promise.all([first, b.stop()]))
  await world.settle(b.stop())
  t.strictSame(events.splice(0), ['stop true'])
  t.strictSame([b.get('mine'), b.keys(), b.livePeers()], [1, ['mine'], []])
  for (const call of [() => b.set('k', 1), () => b.delete('mine'), () => b.say('e')]) {
    t.throws(call, { code: 'ERR_STOPPED' })
  }
  await t.rejects(b.ready(), { code: 'ERR_STOPPED' })

  const name = b.name
  b.start()
  await world.settle(b.ready())
  t.equal(b.name, name)
  await world.until(() => a.getRemote(b.name, 'mine') === 1)
  a.say('e', 'again')
  await world.run(50)
  t.strictSame(heard, ['again'])
  t.strictSame(events, ['start'])
  await world.stop()
})

t.test('start() and stop() calls can overlap', async (t) => {
  const world = new World()
  const peer = world.peer(9_000)
  const events: string[] = []
  peer.on('start', () => events.push('start'))
  peer.on('stop', () => events.push('stop'))
  await peer.stop()

  peer.start()
  const ready = peer.ready()
  const stopped = peer.stop()
  await t.rejects(ready, { code: 'ERR_STOPPED' })
  await world.settle(stopped)
  t.equal(world.transports.size, 0, 'nothing is left open')

  peer.start()
  const second = peer.stop()
  peer.start()
  await world.settle(peer.ready())
  await second
  t.strictSame(events, ['start'])
  t.equal(peer.set('k', 1), true)

  const third = peer.stop()
  peer.start()
  await world.settle(peer.ready())
  await third
  t.strictSame(events, ['start', 'stop', 'start'])
  await world.stop()
  t.equal(world.transports.size, 0)
})

t.test("an event handler can stop its peer, and the peer's last events are still delivered", async (t) => {
  const { world, a, b } = await pair()
  const heard: unknown[] = []
  a.hear('bye', (data) => heard.push(data))
  b.hear('quit', (data) => {
    heard.push(data)
    b.say('bye', 'words')
    void b.stop()
  })
  a.say('quit', 1)
  a.say('quit', 2)
  await world.run(200)
  t.strictSame(heard, [1, 'words'])
  t.strictSame(a.deadPeers(), [b.name])
  await world.stop()
})

t.test('keys and events that are written before start() are sent once the peer has started', async (t) => {
  const world = new World()
  const a = world.peer(9_000)
  a.set('early', 1)
  a.set('deleted', 1)
  a.delete('deleted')
  a.say('word', 'early')
  t.equal(a.get('early'), 1)
  const b = world.peer(9_001, [':9000'])
  const heard: unknown[] = []
  b.hear('word', (data) => heard.push(data))
  a.start()
  b.start()
  await world.until(() => b.getRemote('127.0.0.1:9000', 'early') === 1)
  await world.run(100)
  t.strictSame(heard, ['early'])
  t.strictSame(b.getRemoteKeys(a.name), ['early'])
  await world.stop()
})

t.test('reports and ignores an invalid datagram', async (t) => {
  const { world, a, b } = await pair()
  const rejected: unknown[] = []
  b.on('peer:rejected', (rejection) => rejected.push(rejection))
  const transport = world.transports.get(b.name) as MemoryTransport
  transport.inject(Uint8Array.of(1, 2, 3), '9.9.9.9:9')
  t.match(rejected, [{ address: '9.9.9.9:9', reason: String }])
  a.set('k', 1)
  await world.run(50)
  t.equal(b.getRemote(a.name, 'k'), 1)
  await world.stop()
})

t.test('peers with different cluster names never join each other', async (t) => {
  const world = new World()
  const a = world.peer(9_000, [], { cluster: 'red' }).start()
  const rejected: string[] = []
  a.on('peer:rejected', ({ reason }) => rejected.push(reason))
  const b = world.peer(9_001, [':9000'], { cluster: 'blue' }).start()
  await world.run(5_000)
  t.strictSame([a.allPeers(), b.allPeers()], [[], []])
  t.ok(rejected.length > 0)
  await world.stop()
})

t.test('with emitValueOnHeartBeat, each heartbeat is reported as a change to the __heartbeat__ key', async (t) => {
  const { world, b } = await pair(1, { emitValueOnHeartBeat: true })
  const beats: unknown[] = []
  b.know('__heartbeat__', (_peer, value) => beats.push(value))
  await world.run(1_600)
  t.ok(beats.length >= 3 && beats.length <= 4, String(beats))
  await world.stop()
})

// The remaining tests use real sockets on loopback.

function peerOn(t: Test, port = 0, seeds: string[] = [], options: TelepathineOptions = {}): Telepathine {
  const peer = new Telepathine(port, seeds, options)
  t.teardown(() => peer.stop())
  return peer
}

t.test('three peers on real sockets share keys and events, and leave', async (t) => {
  const a = peerOn(t).start()
  await a.ready()
  const b = peerOn(t, 0, [`:${a.port}`]).start()
  const c = peerOn(t, 0, [`localhost:${a.port}`], { udp: false }).start()
  await until(() => [a, b, c].every((peer) => peer.livePeers().length === 2))
  const heard: unknown[] = []
  c.hear('hello:*', function (data, from) {
    heard.push([this.event, data, from])
  })
  const stops: unknown[] = []
  a.on('peer:stop', (...args) => stops.push(args))
  const large = 'x'.repeat(1_000_000)
  b.set('small', { map: new Map([['k', 1n]]), bytes: Buffer.from('b') })
  b.set('large', large)
  b.say('hello:all', large)
  await until(() => heard.length > 0 && c.getRemoteKeys(b.name).length === 2 && a.getRemoteKeys(b.name).length === 2)
  t.strictSame(heard, [['hello:all', large, b.name]])
  t.equal(c.getRemote(b.name, 'large'), large)
  t.strictSame(a.getRemote(b.name, 'small'), { map: new Map([['k', 1n]]), bytes: Buffer.from('b') })
  await b.stop()
  await until(() => stops.length > 0)
  t.strictSame(stops, [[b.name, 'left']])
})

t.test('peers connect over IPv6', async (t) => {
  const a = peerOn(t, 0, [], { address: '::1' }).start()
  await a.ready()
  t.equal(a.name, `[::1]:${a.port}`)
  const b = peerOn(t, 0, [a.name], { address: '::1' }).start()
  await until(() => a.livePeers().includes(b.name) && b.livePeers().includes(a.name))
})

t.test('a port in use is reported through the error event or ready(), and start() can be retried', async (t) => {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address() as { port: number }
  const byReady = peerOn(t, port).start()
  await t.rejects(byReady.ready(), { code: 'EADDRINUSE' })
  const byError = peerOn(t, port)
  const [error] = (await byError.start().waitFor('error')) as [NodeJS.ErrnoException]
  t.equal(error.code, 'EADDRINUSE')
  // An unhandled rejection would fail the test here.
  await new Promise((resolve) => setImmediate(resolve))
  server.close()
  await once(server, 'close')

  const socket = createSocket('udp4').bind(port, '127.0.0.1')
  await once(socket, 'listening')
  await t.rejects(byReady.start().ready(), { code: 'EADDRINUSE' })
  socket.close()
  await once(socket, 'close')
  t.equal(await byReady.start().ready(), byReady)
})

t.test('reports invalid UDP and TCP traffic on real sockets, and keeps running', async (t) => {
  const a = peerOn(t).start()
  await a.ready()
  const rejected: string[] = []
  a.on('peer:rejected', ({ reason }) => rejected.push(reason))
  const udp = createSocket('udp4')
  udp.send(Buffer.from('garbage'), a.port, '127.0.0.1')
  const tcp = connect(a.port, '127.0.0.1')
  tcp.on('error', () => undefined)
  tcp.write(Buffer.alloc(100, 7))
  await once(tcp, 'close')
  await until(() => rejected.length >= 2)
  udp.close()
  const b = peerOn(t, 0, [a.name]).start()
  await until(() => a.livePeers().includes(b.name))
})

t.test('stop() closes all sockets, so the ports can be reused immediately', async (t) => {
  const a = peerOn(t).start()
  await a.ready()
  const { port } = a
  await a.stop()
  const server = createServer().listen(port, '127.0.0.1')
  await once(server, 'listening')
  server.close()
  const socket = createSocket('udp4').bind(port, '127.0.0.1')
  await once(socket, 'listening')
  socket.close()
})

t.test('with the snapshot option, a restarted peer rejoins without seeds and has a higher incarnation', async (t) => {
  const snapshot = `${t.testdir()}/peer.json`
  const a = peerOn(t).start()
  await a.ready()
  const b = peerOn(t, 0, [a.name], { snapshot }).start()
  const incarnations: number[] = []
  a.on('peer:new', ({ incarnation }) => incarnations.push(incarnation))
  await until(() => a.livePeers().length === 1)
  await b.stop()
  t.match(JSON.parse(readFileSync(snapshot, 'utf8')), { peers: [a.name], incarnation: incarnations[0] as number })
  const again = peerOn(t, b.port, [], { snapshot }).start()
  await until(() => incarnations.length === 2)
  t.ok((incarnations[1] as number) > (incarnations[0] as number))
  await again.stop()
})

t.test('a peer declared with "await using" stops when it goes out of scope', async (t) => {
  let peer: Telepathine
  {
    await using inner = new Telepathine(0).start()
    peer = await inner.ready()
  }
  t.throws(() => peer.set('k', 1), { code: 'ERR_STOPPED' })
})

t.test('watch() and listen() end immediately with an aborted signal, and reject invalid options', async (t) => {
  const peer = new Telepathine(0)
  for (const follow of ['listen', 'watch'] as const) {
    t.strictSame(await peer[follow]('x', { signal: AbortSignal.abort() }).next(), { done: true, value: undefined })
    t.throws(() => peer[follow]('x', 5 as never), { code: 'ERR_OPTION', message: /^options must be an object/ })
  }
})
