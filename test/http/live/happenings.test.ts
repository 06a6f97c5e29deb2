import t from 'tap'
import type { Happening, HappeningKind } from '../../../lib/http/live/protocol.js'
import { StreamFilter } from '../../../lib/http/live/happenings.js'

function happening(id: number, kind: HappeningKind = 'say', name = 'x'): Happening {
  return { id, at: 0, kind, peer: 'a:1', name, text: '' }
}

t.test('a filter returns matching happenings once, in order', async (t) => {
  const filter = new StreamFilter({ text: 'Order', kinds: ['say', 'set'] })
  t.strictSame(filter.flush(), {})
  filter.add(happening(1, 'say', 'ORDER:new'))
  filter.add(happening(2, 'say', 'other'))
  filter.add(happening(3, 'delete', 'order:new'))
  filter.add(happening(4, 'set', 'an:order'))
  t.strictSame(
    filter.flush().stream?.map(({ id }) => id),
    [1, 4],
  )
  t.strictSame(filter.flush(), {})
  const byPeer = new StreamFilter({ text: 'a:1' })
  byPeer.add(happening(1))
  t.equal(byPeer.flush().stream?.length, 1)
})

t.test('a filter returns the latest 200 happenings and the number of omitted ones', async (t) => {
  const filter = new StreamFilter({})
  for (let id = 1; id <= 10_050; id++) filter.add(happening(id))
  const { stream = [], missed } = filter.flush()
  t.strictSame([stream.length, stream.at(-1)?.id, missed], [200, 10_050, 9_850])
  filter.add(happening(1))
  t.equal(filter.flush().missed, undefined)
})

t.test('a changed filter drops the waiting happenings that no longer match', async (t) => {
  const filter = new StreamFilter({})
  for (const name of ['order', 'other']) filter.add({ id: 1, at: 0, kind: 'say', peer: 'a:1', name, text: '' })
  filter.change({ text: 'order' })
  t.match(filter.flush().stream, { length: 1, 0: { name: 'order' } })
})
