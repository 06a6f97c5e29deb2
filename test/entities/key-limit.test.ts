import fc from 'fast-check'
import t from 'tap'
import { KeyLimit } from '../../lib/entities/key-limit.js'
import { assertProperty } from '../fixtures/holds.js'

/**
 * Increments a key's count until the limiter rejects it or the count reaches `most`. Returns the number of increments.
 */
function fill(limit: KeyLimit, key: string, most = Infinity): number {
  let count = 0
  for (; count < most && limit.hasCapacity(key, 1); count++) limit.add(key, 1)
  return count
}

t.test('a new key still gets capacity after fifty keys have each taken as much as they can', async (t) => {
  const limit = new KeyLimit(10_000)
  const counts = Array.from({ length: 51 }, (_, key) => fill(limit, String(key)))
  t.strictSame(counts.slice(0, 2), [10_000, 3_333])
  t.ok(counts.every((count) => count > 0))
})

t.test('many keys with one call each can reach the total limit, but not exceed it', async (t) => {
  const limit = new KeyLimit(100)
  for (let key = 0; key < 200; key++) fill(limit, String(key), 1)
  t.equal(limit.total, 100)
})

t.test('never rejects while the total is within the limit, and never admits more than twice the limit', async () => {
  assertProperty(
    fc.property(fc.array(fc.tuple(fc.nat(9), fc.nat(60)), { maxLength: 100 }), (steps) => {
      const limit = new KeyLimit(100)
      return steps.every(([key, amount]) => {
        if (!limit.hasCapacity(String(key), amount)) return limit.total + amount > 100
        limit.add(String(key), amount)
        return limit.total <= 200
      })
    }),
  )
})
