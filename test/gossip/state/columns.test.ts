import t from 'tap'
import { Column, grown } from '../../../lib/gossip/state/columns.js'
import { tune } from '../../fixtures/checks.js'

t.test('a column keeps every cell that is set, wherever its memory ended', async (t) => {
  tune(t, true, { doublingBytesMax: 64 })
  for (const cells of [new Uint32Array(0), new Uint32Array(8), new Float64Array(1)]) {
    const column = new Column(cells)
    const indexes = [...Array.from({ length: 200 }, (_, i) => i), 5_000]
    for (const index of indexes) column.set(index, index + 1)
    t.strictSame(
      indexes.map((index) => column.at(index) - 1),
      indexes,
    )
    t.strictSame([column.at(200), column.at(1_000_000)], [0, 0], 'all other cells are 0')
  }
})

t.test('a column refuses the index of a row that was not found', async (t) => {
  for (const index of [-1, NaN]) t.throws(() => new Column(new Uint32Array(8)).set(index, 1), /broken invariant/)
})

t.test('a column keeps its type and grows again after it has freed memory', async (t) => {
  const column = new Column(Float64Array.of(0.5, 1, 2, 3, 4.5, 5))
  const cells = (): number[] => [0, 1, 2, 3, 4].map((index) => column.at(index))
  column.copyRow(2, 1, 2)
  column.truncate(4)
  t.strictSame(cells(), [0.5, 1, 4.5, 5, 0])
  column.truncate(1)
  column.set(2, 2.5)
  t.strictSame(cells(), [0.5, 0, 2.5, 0, 0])
})

t.test('large columns of one length grow to different lengths', async (t) => {
  tune(t, true, { doublingBytesMax: 64 })
  const lengths = Array.from({ length: 5 }, () => grown(new Uint32Array(1_000), 1_001).length)
  t.equal(new Set(lengths).size, 5)
  t.ok(lengths.every((length) => length >= 1_150 && length <= 1_250))
})
