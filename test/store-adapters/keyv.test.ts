import { Keyv } from 'keyv'
import t from 'tap'
import { keyvStore } from '../../lib/store-adapters/index.js'
import { openQueue } from '../../lib/work/index.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { times } from '../queue/fixtures/store-contract.js'

t.test('namespaces share a store, and each lists and clears only its own keys', async (t) => {
  await using queue = await openQueue('memory:')
  const caches = ['a', 'a:b', 'a%3Ab'].map((namespace) => new Keyv(keyvStore(queue.store('s')), { namespace }))
  const [first] = caches as [Keyv]
  const entries = times(150, (at) => ({ key: `k${100 + at}`, value: at }))
  for (const cache of caches) await cache.setMany(entries)
  const listed: unknown[] = []
  for await (const entry of first.iterator?.(undefined) ?? []) listed.push(entry)
  t.same(
    listed,
    entries.map(({ key, value }) => [key, value]),
  )
  t.same([await first.delete(['k100', 'k101', 'missing']), await first.delete(['k101'])], [true, false])
  await first.clear()
  t.same(await Promise.all(caches.map((cache) => cache.get('k102'))), [undefined, 2, 2])
})

t.test('keyvStore() rejects an argument that is not a store', async (t) => {
  await using queue = await openQueue('memory:')
  for (const given of [queue, new Map(), 'name', undefined]) {
    t.throws(() => keyvStore(given as never), { code: 'ERR_OPTION', message: /queue\.store\(name\)/ })
  }
})

t.test('an oversized set() rejects and deletes the old value, without affecting a later set()', async (t) => {
  await using queue = await openQueue('memory:')
  const adapter = keyvStore(queue.store('s'))
  const refused = () => t.rejects(adapter.set('k', 'ü'.repeat(600_000)), { code: 'ERR_TOO_LARGE' })
  await adapter.set('k', 'old')
  t.match(await captureWarnings(refused), [/"s" is larger than 1 MiB/])
  t.equal(await adapter.get('k'), undefined)
  await Promise.all([refused(), adapter.set('k', 'next')])
  t.equal(await adapter.get('k'), 'next')
})

t.test('Keyv instances can share an adapter only while they have the same namespace', async (t) => {
  await using queue = await openQueue('memory:')
  const adapter = keyvStore(queue.store('s'))
  const [first, twin] = [new Keyv(adapter, { namespace: 'a' }), new Keyv(adapter, { namespace: 'a' })]
  await first.set('k', 1)
  const error = { code: 'ERR_OPTION', message: /namespaces "a" and "b" .* call keyvStore\(\) once/ }
  t.equal(await twin.get('k'), 1)
  t.throws(() => new Keyv(adapter, { namespace: 'b' }), error)
  t.throws(() => (twin.namespace = 'b'), error)
  t.equal(await first.get('k'), 1)
})

t.test('a single Keyv instance can change its namespace, which prefixes the stored keys', async (t) => {
  await using queue = await openQueue('memory:')
  const cache = new Keyv(keyvStore(queue.store('s')).on('error', () => undefined))
  cache.namespace = 'a'
  cache.namespace = 'b'
  await cache.set('k', 1)
  t.equal(await queue.store('s').get('b:b:k'), '{"value":1}')
})

t.test('a TTL that is not a number is rejected, and so are options for keyvStore()', async (t) => {
  await using queue = await openQueue('memory:')
  const adapter = keyvStore(queue.store('s'))
  for (const ttl of ['1h', new Date(), { ttl: 1 }])
    await t.rejects(adapter.set('k', 1, ttl as never), { code: 'ERR_OPTION' })
  t.equal(await adapter.has('k'), false)
  for (const ttl of ['60000', '', '0', Number.NaN, null])
    t.ok((await adapter.set('k', 1, ttl as never)) && (await adapter.has('k')))
  t.throws(() => Reflect.apply(keyvStore, undefined, [queue.store('s'), { namespace: 'a' }]), { code: 'ERR_OPTION' })
})
