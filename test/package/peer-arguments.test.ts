import t from 'tap'
import { PhiAccrualDetector, Telepathine } from '../../lib/index.js'
import { World } from '../fixtures/world.js'

// oxlint-disable-next-line typescript/no-explicit-any -- the calls are wrong on purpose
type Untyped = any

const handler = (): void => undefined
const { signal } = new AbortController()

const mistakes: readonly (readonly [call: (peer: Untyped) => unknown, code: string, message: RegExp])[] = [
  [(peer) => peer.set('k', 2, 60_000), 'ERR_VALUE', /got 60000; .* pass Date\.now\(\) \+ 60_000/],
  [(peer) => peer.set('k', 2, new Date()), 'ERR_VALUE', /got an instance of Date/],
  [(peer) => peer.set('k', 2, { ttl: 5 }), 'ERR_VALUE', /^expiresAt must be/],
  [(peer) => peer.say('e', 1, 1_000, 'false'), 'ERR_OPTION', /^buffer must be true or false, got "false"/],
  [(peer) => peer.say('e', 1, new Date()), 'ERR_OPTION', /got an instance of Date: known options are durationMS/],
  [(peer) => peer.stop(20_000), 'ERR_OPTION', /got 20000: known options are drainMS, grace, timeoutMS/],
  [(peer) => peer.stop({ gracePeriod: 1 }), 'ERR_OPTION', /gracePeriod: the nearest known is grace; known options are/],
  [(peer) => peer.stop(handler), 'ERR_OPTION', /got a function/],
  [(peer) => peer.watch('k', signal), 'ERR_OPTION', /got an instance of AbortSignal/],
  [(peer) => peer.listen('e', { limit: 1 }), 'ERR_OPTION', /^unknown option limit/],
  [(peer) => peer.map('m').watch('k', { limit: 1 }), 'ERR_OPTION', /^unknown option limit/],
  [(peer) => peer.hear('e', handler, { signal }), 'ERR_OPTION', /^hear\(\) got an extra argument/],
  [(peer) => peer.hearOnce('e', handler, 5_000), 'ERR_OPTION', /^hearOnce\(\) got an extra argument, 5000/],
  [(peer) => peer.know('k', handler, { signal }), 'ERR_OPTION', /^know\(\) got an extra argument/],
  [(peer) => peer.believe('k', handler, { signal }), 'ERR_OPTION', /^believe\(\) got an extra argument/],
  [(peer) => peer.joined(5_000), 'ERR_OPTION', /must be an object/],
  [(peer) => peer.joined({ timeout: -1 }), 'ERR_OPTION', /^option timeout must be a non-negative duration/],
  [(peer) => peer.joined({ signal: {} }), 'ERR_OPTION', /^option signal must be/],
  [(peer) => peer.counter('c', { ttl: 1 }), 'ERR_OPTION', /^counter\(\) got an extra argument/],
  [(peer) => peer.presence('p').track('a', {}, 5_000), 'ERR_OPTION', /^track\(\) got an extra argument/],
  [(peer) => peer.map('m').setDefault('k', 1, Date.now()), 'ERR_OPTION', /^setDefault\(\) got an extra argument/],
  [(peer) => peer.getRemote('k'), 'ERR_KEY', /^key must be a string, got undefined/],
  [(peer) => peer.set('k', 2, Date.now() * 1_000), 'ERR_VALUE', /^expiresAt must be unix time in milliseconds/],
  [(peer) => peer.get(7), 'ERR_KEY', /^key must be a string, got 7/],
  [(peer) => peer.getRemote({ name: peer.name }, 'k'), 'ERR_KEY', /^peer must be a string, got an object/],
  [(peer) => peer.map('m').get(7), 'ERR_KEY', /got 7/],
  [(peer) => peer.map('m').has(7), 'ERR_KEY', /got 7/],
  [(peer) => peer.presence('p').get(7), 'ERR_KEY', /got 7/],
  [(peer) => peer.on('set', handler, { signal }), 'ERR_OPTION', /^unknown option signal/],
  [(peer) => peer.on('set'), 'ERR_OPTION', /^listener must be a function, got undefined/],
  [(peer) => peer.many('set', '2', handler), 'ERR_OPTION', /^times must be an integer/],
  [(peer) => peer.waitFor('set', { signal }), 'ERR_OPTION', /^unknown option signal/],
  [() => new PhiAccrualDetector({ threshold: 8 } as Untyped), 'ERR_OPTION', /^unknown option threshold/],
  [() => (new PhiAccrualDetector() as Untyped).heartbeat(), 'ERR_OPTION', /^now must be .*, got undefined/],
  [() => (new PhiAccrualDetector() as Untyped).phi(), 'ERR_OPTION', /^now must be/],
]

t.test('a wrong argument is rejected before it has any effect', async (t) => {
  const world = new World()
  const [peer, other] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const heard: unknown[] = []
  other.hear('e', (data) => heard.push(data))
  peer.set('k', 1)
  for (const [call, code, message] of mistakes) await t.rejects(async () => call(peer), { code, message }, String(call))
  await world.run(2_000)
  t.strictSame(
    [other.getRemote(peer.name, 'k'), other.livePeers(), heard, other.map('m').size, other.presence('p').size],
    [1, [peer.name], [], 0, 0],
  )
  t.equal(peer.listenerCount('set'), 0)
  await world.stop()
})

t.test('null selects the default of an optional argument', async (t) => {
  const peer: Untyped = new Telepathine(0, null as never, null as never).start(null as never)
  await peer.joined()
  peer.set('k', 1, null)
  peer.map('m', null).set('k', 1, null)
  peer.say('e', 1, null, null)
  peer.believe('k', null)
  peer.on('set', handler, null)
  const changes = peer.map('m').watch(null, null)
  peer.map('m').set('a:b', 2)
  t.match(await changes.next(), { value: { key: 'a:b' } })
  t.strictSame([[...peer.entries(null)], peer.map('m').get('k')], [[['k', 1]], 1])
  await peer.stop(null)
})

t.test('a lookup with a missing key finds nothing', async (t) => {
  const peer: Untyped = new Telepathine(0)
  for (const key of [undefined, null]) {
    const found = [peer.getRemote(key, 'k'), peer.map('m').get(key), peer.map('m').has(key)]
    t.strictSame([...found, peer.presence('p').get(key)], [undefined, undefined, false, []])
  }
})

t.test('methods without options still work as callbacks', async (t) => {
  const peer = new Telepathine(0).start()
  t.equal(await peer.joined().then(peer.ready.bind(peer)), peer)
  t.match(['a', 'b'].map(peer.counter.bind(peer)), [{ name: 'a' }, { name: 'b' }])
  await peer.stop()
})

t.test('JSON.stringify() gives the contents of a map, counter or presence list', async (t) => {
  const peer = new Telepathine(9000)
  const [map, counter, list] = [peer.map('m'), peer.counter('c'), peer.presence('p')]
  t.equal(JSON.stringify([map, counter, list]), '[{},0,{}]')
  for (const key of ['mode', '__proto__', 'toJSON']) map.set(key, { of: key })
  counter.add(42)
  list.track('anna', { tab: 3 })
  t.strictSame(Object.entries(JSON.parse(JSON.stringify(map))), [...map])
  t.equal(
    JSON.stringify({ counter, list }),
    '{"counter":42,"list":{"anna":[{"peer":"127.0.0.1:9000","meta":{"tab":3}}]}}',
  )
})
