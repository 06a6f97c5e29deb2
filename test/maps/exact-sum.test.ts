import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { ExactSum } from '../../lib/maps/exact-sum.js'
import { assertProperty } from '../fixtures/holds.js'

const sumOf = (terms: readonly number[]): number => terms.reduce((sum, term) => sum.add(term), new ExactSum()).value

t.test('the sum does not depend on the order of its terms', async () => {
  const term = fc.oneof(
    fc.double({ noNaN: true, noDefaultInfinity: true }),
    fc.integer().map((n) => n / 10),
  )
  assertProperty(
    fc.property(fc.array(term, { maxLength: 12 }), (terms) => {
      for (const other of [terms.toReversed(), terms.toSorted((a, b) => a - b)])
        assert.ok(sumOf(other) === sumOf(terms))
    }),
    2_000,
  )
})

t.test('the sum is rounded only once, at the end', async (t) => {
  t.equal(sumOf([1e100, 1, -1e100]), 1)
  t.equal(sumOf([2 ** 53, 1, 2 ** -60]), 2 ** 53 + 2)
  t.equal(sumOf([1e308, 1e308, -1e308]), 1e308)
  t.equal(sumOf([]), 0)
})
