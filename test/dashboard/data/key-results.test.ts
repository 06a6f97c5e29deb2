import t from 'tap'
import { KeyResults } from '../../../lib/dashboard/data/key-results.js'

const query = { sort: 'bytes' } as const
const row = (id: number, bytes = id) => ({ peer: 'a:1', key: `k${id}`, text: '', bytes, version: 1, expiresAt: null })
const rows = (count: number, offset = 0) => Array.from({ length: count }, (_, id) => row(id, id + offset))

function found(count: number): KeyResults {
  const results = new KeyResults()
  results.expect(query)
  results.apply({ found: { want: query, count }, set: rows(Math.min(count, 500)) })
  return results
}

t.test('a complete result grows to 1,000 rows, and then keeps only the first ones', async (t) => {
  const results = found(10)
  results.apply({ set: rows(1_200) })
  t.strictSame([results.count, results.rows.length, results.rows.at(-1)?.key], [1_200, 1_000, 'k999'])
  results.apply({ set: [row(5_000)], gone: [row(0)], count: 1_200 })
  t.equal(results.rows.at(-1)?.key, 'k999', 'a row behind the omitted ones is not shown')
})

t.test('a truncated result is depleted once more than half of its rows have moved beyond its end', async (t) => {
  const results = found(5_000)
  results.apply({ set: rows(250, 1_000) })
  t.strictSame([results.rows.length, results.isDepleted], [250, false])
  results.apply({ set: rows(251, 1_000) })
  t.strictSame([results.rows.length, results.isDepleted], [249, true])
})

t.test('responses to an earlier search are ignored', async (t) => {
  const results = found(1)
  results.expect({ ...query, text: 'x' })
  results.apply({ found: { want: query, count: 3 }, set: rows(3) })
  results.apply({ set: rows(4) })
  t.strictSame([results.count, results.rows.length], [undefined, 1])
})
