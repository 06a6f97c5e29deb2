import t from 'tap'
import { entitiesFromAdvert, entitiesToAdvert } from '../../../lib/work/routing/entity-stats.js'

const stats = { open: 4, waiting: 3, listeners: 2, shards: 1 }

t.test('an advertisement includes statistics for at most 64 entity types', async (t) => {
  const types = Array.from({ length: 70 }, (_, i) => `type${i}`)
  const advert = entitiesToAdvert(new Map(types.map((type) => [type, () => stats])))
  t.equal(advert.length, 64)
  t.strictSame(entitiesFromAdvert(advert), new Map(types.slice(0, 64).map((type) => [type, stats])))
})

t.test('decoding skips malformed entries and ignores additional fields', async (t) => {
  const bad = [
    null,
    'room',
    [7, 1, 1, 1, 1],
    ['a', 1, 1, 1],
    ['b', -1, 1, 1, 1],
    ['c', 1, NaN, 1, 1],
    ['d', 1, 1, '1', 1],
  ]
  t.strictSame(entitiesFromAdvert([...bad, ['room', 4, 3, 2, 1, 'later']]), new Map([['room', stats]]))
  t.equal(entitiesFromAdvert(undefined), undefined)
})
