import t from 'tap'
import type { ActivityEntry, ActivityKind } from '../../../lib/http/live/protocol.js'
import { ActivityFilter, ActivityStream } from '../../../lib/http/live/activity.js'
import { Telepathine } from '../../../lib/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'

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

t.test('the latest 2,000 entries of a flood are sent in batches, after the number of dropped ones', async (t) => {
  const filter = new ActivityFilter({})
  for (let id = 1; id <= 10_050; id++) filter.add(entry(id))
  const batches = Array.from({ length: 10 }, () => filter.flush())
  t.strictSame(
    batches.map(({ stream = [], missed }) => [stream[0]?.id, stream.length, missed]),
    batches.map((_, i) => [8_051 + 200 * i, 200, i === 0 ? 8_050 : undefined]),
  )
  t.strictSame(filter.flush(), {})
})

t.test('a filter change is confirmed once, with the entries that were dropped under the old filter', async (t) => {
  const filter = new ActivityFilter({})
  t.equal(filter.takeChange(), undefined)
  for (let id = 1; id <= 2_050; id++) filter.add(entry(id))
  filter.compact()
  filter.setFilter({ text: 'x' })
  t.strictSame(filter.takeChange(), { filter: { text: 'x' }, missed: 50 })
  t.equal(filter.takeChange(), undefined)
  t.equal(filter.flush().missed, undefined)
})

t.test('an entry shows a value as it was when the event was published', async (t) => {
  const peer = new Telepathine(0)
  const filter = new ActivityFilter({})
  t.teardown(new ActivityStream(getPeerPort(peer)).listen((each) => filter.add(each)))
  const order = { count: 1 }
  peer.say('order', order)
  order.count++
  t.equal(filter.flush().stream?.[0]?.text, '{"count":1}')
})

t.test('changing the filter drops pending activity entries that no longer match', async (t) => {
  const filter = new ActivityFilter({})
  for (const name of ['order', 'other']) filter.add({ id: 1, at: 0, kind: 'say', peer: 'a:1', name, text: '' })
  filter.setFilter({ text: 'order' })
  t.match(filter.flush().stream, { length: 1, 0: { name: 'order' } })
})
