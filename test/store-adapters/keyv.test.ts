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
