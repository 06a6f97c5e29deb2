import t from 'tap'
import { dropOldest } from '../../../lib/common/pure/bounded.js'

t.test('drops the oldest item only when the collection exceeds its limit', async (t) => {
  const set = new Set<number>()
  const map = new Map<number, string>()
  for (let i = 0; i < 10; i++) {
    dropOldest(set.add(i), 3)
    dropOldest(map.set(i, 'x'), 4)
  }
  t.same([...set], [7, 8, 9])
  t.same([...map.keys()], [6, 7, 8, 9])
})
