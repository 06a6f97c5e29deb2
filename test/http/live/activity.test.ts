import t from 'tap'
import type { ActivityEntry, ActivityKind } from '../../../lib/http/live/protocol.js'
import { ActivityFilter } from '../../../lib/http/live/activity.js'

function entry(id: number, kind: ActivityKind = 'say', name = 'x'): ActivityEntry {
  return { id, at: 0, kind, peer: 'a:1', name, text: '' }
}

t.test('a filter returns matching activity entries once, in order', async (t) => {
  const filter = new ActivityFilter({ text: 'Order', kinds: ['say', 'set'] })
  t.strictSame(filter.flush(), {})
  filter.add(entry(1, 'say', 'ORDER:new'))
  filter.add(entry(2, 'say', 'other'))
  filter.add(entry(3, 'delete', 'order:new'))
  filter.add(entry(4, 'set', 'an:order'))
  t.strictSame(
    filter.flush().stream?.map(({ id }) => id),
    [1, 4],
  )
  t.strictSame(filter.flush(), {})
  const byPeer = new ActivityFilter({ text: 'a:1' })
  byPeer.add(entry(1))
  t.equal(byPeer.flush().stream?.length, 1)
})

t.test('flush() returns the latest 200 activity entries and the number of older ones that were dropped', async (t) => {
  const filter = new ActivityFilter({})
  for (let id = 1; id <= 10_050; id++) filter.add(entry(id))
  const { stream = [], missed } = filter.flush()
  t.strictSame([stream.length, stream.at(-1)?.id, missed], [200, 10_050, 9_850])
  filter.add(entry(1))
  t.equal(filter.flush().missed, undefined)
})

t.test('changing the filter drops pending activity entries that no longer match', async (t) => {
  const filter = new ActivityFilter({})
  for (const name of ['order', 'other']) filter.add({ id: 1, at: 0, kind: 'say', peer: 'a:1', name, text: '' })
  filter.setFilter({ text: 'order' })
  t.match(filter.flush().stream, { length: 1, 0: { name: 'order' } })
})
