import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { RowSet } from '../../../lib/gossip/state/row-set.js'
import { assertProperty } from '../../fixtures/holds.js'

t.test('a row set behaves like a sorted set, including at the boundaries of its words and levels', async () => {
  const anyRow = fc
    .tuple(fc.constantFrom(0, 32, 64, 32 ** 2, 31 * 32 ** 2, 32 ** 3, 32 ** 4), fc.integer({ min: -2, max: 2 }))
    .map(([boundary, offset]) => Math.max(0, boundary + offset))
  const step = fc.tuple(fc.constantFrom('add', 'add', 'delete', 'delete', 'truncate'), anyRow, anyRow)
  assertProperty(
    fc.property(fc.array(step, { maxLength: 100, size: 'max' }), (steps) => {
      const [actual, expected] = [new RowSet(), new Set<number>()]
      for (const [what, row, from] of steps) {
        if (what === 'add') for (const set of [actual, expected]) set.add(row)
        else if (what === 'delete') assert.equal(actual.delete(row), expected.delete(row))
        else actual.truncate(Math.max(-1, ...expected) + 1)
        const later = [...expected].filter((each) => each >= from)
        assert.equal(actual.firstFrom(from), later.length === 0 ? -1 : Math.min(...later))
      }
    }),
    200,
  )
})

t.test('finding a distant row takes one step per level', async (t) => {
  const set = new RowSet()
  for (let row = 0; row <= 200_000; row++) set.add(row)
  for (let row = 0; row < 200_000; row++) set.delete(row)
  const steps = t.capture(RowSet.prototype, 'firstFrom', Reflect.get(RowSet.prototype, 'firstFrom'))
  t.equal(set.firstFrom(0), 200_000)
  t.equal(steps().length, 4)
})
