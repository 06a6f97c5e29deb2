import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { Column, FloatColumn } from '../../../lib/gossip/state/columns.js'
import { overrideChecks } from '../../fixtures/checks.js'
import { assertProperty } from '../../fixtures/holds.js'

t.test('a column retains every cell that is set, regardless of its initial capacity', async (t) => {
  overrideChecks(t, true, { pageBits: 4 })
  for (const column of [new Column(0), new Column(8), new Column(40), new FloatColumn(0), new FloatColumn(40)]) {
    const indexes = [...Array.from({ length: 200 }, (_, i) => i), 5_000]
    for (const index of indexes) column.set(index, index + 1)
    t.strictSame(
      indexes.map((index) => column.at(index) - 1),
      indexes,
    )
    t.strictSame([column.at(200), column.at(1_000_000)], [0, 0], 'all other cells are 0')
  }
})

t.test('indexOf() finds a value in any range, across pages and beyond the allocated capacity', async (t) => {
  overrideChecks(t, true, { pageBits: 4 })
  const column = new Column(0)
  const cells = [0, 15, 16, 34, 70]
  for (const index of cells) column.set(index, 7)
  const ranges = Array.from({ length: 100 * 100 }, (_, i) => [i % 100, Math.floor(i / 100)] as const)
  const isWrong = ([start, end]: readonly [number, number]): boolean =>
    column.indexOf(7, start, end) !== (cells.find((index) => index >= start && index < end) ?? -1)
  t.strictSame(ranges.filter(isWrong), [])
})

t.test('set() throws for an index of -1 or NaN, as returned by a failed row lookup', async (t) => {
  for (const index of [-1, NaN]) {
    for (const Type of [Column, FloatColumn]) t.throws(() => new Type(8).set(index, 1), /broken invariant/)
  }
})

t.test('a float column can grow again after truncate(), and still stores fractions', async (t) => {
  const column = new FloatColumn(6)
  for (const [index, value] of [0.5, 1, 2, 3, 4.5, 5].entries()) column.set(index, value)
  const cells = (): number[] => [0, 1, 2, 3, 4].map((index) => column.at(index))
  column.copyRow(2, 1, 2)
  column.truncate(4)
  t.strictSame(cells(), [0.5, 1, 4.5, 5, 0])
  column.truncate(1)
  column.set(2, 2.5)
  t.strictSame(cells(), [0.5, 0, 2.5, 0, 0])
})

t.test('a column behaves like an unbounded array across page boundaries', async (t) => {
  overrideChecks(t, true, { pageBits: 2 })
  const step = fc.tuple(fc.constantFrom('set', 'set', 'add', 'truncate'), fc.nat(19), fc.integer({ min: 1, max: 9 }))
  assertProperty(
    fc.property(fc.nat(11), fc.array(step, { size: 'medium' }), (firstLength, steps) => {
      const [column, model] = [new Column(firstLength), Array.from({ length: 24 }, () => 0)]
      for (const [what, index, value] of steps) {
        column[what](index, value)
        if (what === 'truncate') model.fill(0, index)
        else model[index] = value + (what === 'add' ? (model[index] as number) : 0)
        assert.deepEqual(
          model.map((_, i) => column.at(i)),
          model,
        )
      }
    }),
  )
})

t.test('a large column never allocates more than one page at a time', async (t) => {
  const lengths: number[] = []
  class Watched extends Column {
    protected override newPage(length: number): Uint32Array {
      lengths.push(length)
      return super.newPage(length)
    }
  }
  const column = new Watched(8)
  for (let index = 0; index < 500_000; index++) column.set(index, 1)
  t.equal(Math.max(...lengths), 65_536)
})
