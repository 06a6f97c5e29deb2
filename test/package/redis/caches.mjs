import KeyvRedis from '@keyv/redis'
import { Keyv } from 'keyv'
import { keyvStore } from 'telepathine/stores'
import { compare, inTurn, until } from './compare.mjs'

const cacheOf = ({ client, name, store }) =>
  new Keyv(client ? new KeyvRedis(client) : keyvStore(store), { namespace: name })

compare('a cache returns the same results as on Redis for every kind of key and value', (places) => {
  const [one, other] = places.map(cacheOf)
  const values = [
    0,
    '',
    null,
    undefined,
    false,
    ':text',
    new Date(5),
    Buffer.from('b'),
    { a: [1] },
    'x'.repeat(100_000),
  ]
  return inTurn(['', '*', 'a:b', 'ü\0'], (key) =>
    inTurn(values, async (value) => [
      await one.set(key, value),
      await other.get(key),
      await other.has(key),
      await other.delete(key),
      await one.delete(key),
    ]),
  )
})

compare('a cache reads, lists and deletes multiple keys within its namespace', async (places) => {
  const [one, other] = places.map(cacheOf)
  const neighbour = cacheOf({ ...places[0], name: `${places[0].name}2` })
  await neighbour.set('a', 'stays')
  await one.setMany(['a', 'b', 'c', 'd'].map((key) => ({ key, value: key, ttl: 0 })))
  const listed = new Map()
  for await (const [key, value] of other.iterator()) listed.set(key, value)
  const results = await inTurn([[], ['x'], ['a', 'x'], ['b', 'b'], ['c']], (keys) =>
    inTurn(['getMany', 'hasMany', 'deleteMany'], (method) => other[method](keys)),
  )
  await one.clear()
  return [listed, results, await other.get('d'), await neighbour.get('a')]
})

compare('a value expires after its TTL, even if the TTL comes from an environment variable', async (places, t) => {
  const [one, other] = places.map(cacheOf)
  const results = await inTurn([0, Number.NaN, '', 50, '50'], (ttl, at) => one.set(`${at}`, at, ttl))
  await until(t, async () => !(await other.has('3')) && !(await other.has('4')))
  return [results, await other.get(['0', '1', '2'])]
})

compare(
  'only Redis accepts a large value or a long key, and rejects a negative TTL',
  async ([place]) => {
    const cache = cacheOf(place)
    await cache.set('large', 'old')
    await cache.set('past', 'old')
    await cache.set('past', 'new', -1)
    return [
      await cache.set('large', 'x'.repeat(1 << 20)),
      await cache.has('large'),
      await cache.set('k'.repeat(600), 1),
      await cache.get('past'),
    ]
  },
  { redis: [true, true, true, 'old'], store: [false, false, false, undefined] },
)

compare(
  'only a store reports the results of setMany',
  async ([place]) => [await cacheOf(place).setMany([{ key: 'a', value: 1 }])],
  { redis: [undefined], store: [[true]] },
)
