import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { randomChance, pick, seededRandom, shuffle } from '../../../lib/common/pure/random.js'
import { assertProperty } from '../../fixtures/holds.js'

const numbers = (seed: number, count = 20): number[] => {
  const random = seededRandom(seed)
  return Array.from({ length: count }, () => random.below(2 ** 32))
}

t.test('the same seed gives the same sequence, and another seed a different one', async (t) => {
  t.same(numbers(7), numbers(7))
  t.not(numbers(7)[0], numbers(8)[0])
  t.not(numbers(1)[0], numbers(1 + 2 ** 32)[0], 'all 53 bits of the seed count')
})

t.test("a seed's sequence never changes, so that reported seeds stay reproducible", async (t) => {
  t.same(numbers(42, 4), [1849552023, 4223452576, 118919111, 3893884377])
})

t.test('numbers are in range and evenly distributed', async (t) => {
  const random = seededRandom(1)
  const counts = Array.from({ length: 10 }, () => 0)
  let sum = 0
  for (let i = 0; i < 20_000; i++) {
    counts[random.below(10)]!++
    const unit = random.unit()
    assert.ok(unit >= 0 && unit < 1)
    sum += unit
  }
  // The bounds are more than three standard deviations from the mean, and the seed is fixed.
  for (const count of counts) t.ok(count > 1_850 && count < 2_150, String(count))
  t.ok(Math.abs(sum / 20_000 - 0.5) < 0.01)
  t.equal(random.below(1), 0)
})

t.test('forked generators are independent of their parent and of each other', async (t) => {
  const [a, b] = [seededRandom(1), seededRandom(1)]
  const [forkA, forkB] = [a.fork('x'), b.fork('x')]
  for (let i = 0; i < 100; i++) forkA.unit()
  t.equal(a.unit(), b.unit(), 'a fork does not change the sequence of its parent')
  const again = seededRandom(1).fork('x')
  t.equal(again.unit(), forkB.unit())
  t.not(seededRandom(1).fork('y').unit(), seededRandom(1).fork('x').unit())
})

t.test('randomChance() returns true with the given probability: never for 0, and always for 1', async (t) => {
  const random = seededRandom(3)
  for (let i = 0; i < 100; i++) {
    assert.equal(randomChance(random, 0), false)
    assert.equal(randomChance(random, 1), true)
  }
  const often = Array.from({ length: 10_000 }, () => randomChance(random, 0.3)).filter(Boolean).length
  t.ok(Math.abs(often - 3_000) < 150, String(often))
})

t.test('shuffle() works in place, keeps all items and produces every order equally often', async (t) => {
  assertProperty(
    fc.property(fc.array(fc.nat()), fc.nat(), (items, seed) => {
      const copy = [...items]
      assert.equal(shuffle(seededRandom(seed), copy), copy)
      assert.deepEqual(
        copy.sort((a, b) => a - b),
        [...items].sort((a, b) => a - b),
      )
    }),
  )
  const random = seededRandom(5)
  const orders = new Map<string, number>()
  for (let i = 0; i < 6_000; i++) {
    const order = shuffle(random, ['a', 'b', 'c']).join('')
    orders.set(order, (orders.get(order) ?? 0) + 1)
  }
  t.equal(orders.size, 6)
  for (const [order, count] of orders) t.ok(Math.abs(count - 1_000) < 150, `${order}: ${count}`)
})

t.test('pick() can return any item, and returns undefined for an empty array', async (t) => {
  const random = seededRandom(2)
  t.equal(pick(random, []), undefined)
  t.same([...new Set(Array.from({ length: 100 }, () => pick(random, [1, 2, 3])))].sort(), [1, 2, 3])
})
