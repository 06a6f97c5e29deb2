import fc from 'fast-check'
import t from 'tap'
import { TopN } from '../../../lib/http/live/top-n.js'
import { assertProperty } from '../../fixtures/holds.js'

const byRank = (a: { rank: number }, b: { rank: number }): number => a.rank - b.rank

t.test('keeps the same top N items as a stable sort', async () => {
  assertProperty(
    fc.property(fc.array(fc.nat(9), { size: 'medium' }), fc.integer({ min: 1, max: 8 }), (ranks, limit) => {
      const items = ranks.map((rank, at) => ({ rank, at }))
      const first = new TopN(limit, byRank)
      for (const item of items) first.add(item)
      return JSON.stringify(first.sorted()) === JSON.stringify(items.toSorted(byRank).slice(0, limit))
    }),
  )
})
