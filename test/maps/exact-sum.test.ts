import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { ExactSum } from '../../lib/maps/exact-sum.js'
import { holds } from '../fixtures/holds.js'

const sumOf = (terms: readonly number[]): number => terms.reduce((sum, term) => sum.add(term), new ExactSum()).value

t.test('a sum is the same in any order', async () => {
  const term = fc.oneof(
    fc.double({ noNaN: true, noDefaultInfinity: true }),
    fc.integer().map((n) => n / 10),
  )
  holds(
    fc.property(fc.array(term, { maxLength: 12 }), (terms) => {
      for (const other of [terms.toReversed(), terms.toSorted((a, b) => a - b)])
        assert.ok(sumOf(other) === sumOf(terms))
    }),
    2_000,
  )
})

t.test('a sum is rounded once', async (t) => {
  t.equal(sumOf([1e100, 1, -1e100]), 1)
  t.equal(sumOf([2 ** 53, 1, 2 ** -60]), 2 ** 53 + 2)
  t.equal(sumOf([1e308, 1e308, -1e308]), 1e308)
  t.equal(sumOf([]), 0)
})
