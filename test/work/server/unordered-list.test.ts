import t from 'tap'
import { type Indexed, UnorderedList } from '../../../lib/work/server/unordered-list.js'

t.test('an unordered list holds each added item until it is deleted', async (t) => {
  const list = new UnorderedList<Indexed>()
  const [a, b, c] = [{ index: -1 }, { index: -1 }, { index: -1 }]
  for (const item of [a, b, c]) list.add(item)
  t.ok(list.delete(a))
  t.notOk(list.delete(a))
  t.ok(list.values().includes(b) && list.values().includes(c))
  t.equal(list.size, 2)
  t.ok(list.delete(c) && list.delete(b))
  t.equal(list.size, 0)
})
