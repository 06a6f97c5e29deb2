import t from 'tap'
import { encodeValue } from '../../../lib/common/codec/values.js'
import { recordHeaderBytes } from '../../../lib/gossip/tables/record.js'
import { KeySearch } from '../../../lib/http/live/key-search.js'
import type { KeyQuery } from '../../../lib/http/live/protocol.js'
import { Telepathine } from '../../../lib/index.js'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { fakePort } from './fixtures/port.js'
import { resultOf } from './fixtures/steps.js'

t.test('a search returns matching keys, then their changes', async (t) => {
  const { port, held } = fakePort({ 'a:1': { tea: 1, Teapot: { x: 1 }, milk: 2 }, 'b:1': { tea: 3 } })
  const search = new KeySearch(port, { text: 'TEA' })
  const { found, set = [] } = resultOf(search.flush()) ?? {}
  t.strictSame(found, { want: { text: 'TEA' }, count: 3 })
  t.strictSame(
    set.map(({ peer, key, text }) => [peer, key, text]),
    [
      ['a:1', 'tea', '1'],
      ['a:1', 'Teapot', '{"x":1}'],
      ['b:1', 'tea', '3'],
    ],
  )
  t.equal(resultOf(search.flush()), undefined)
  held.get('b:1')?.set('tea', 4)
  held.get('a:1')?.delete('tea')
  for (const [peer, key] of [
    ['b:1', 'tea'],
    ['b:1', 'tea'],
    ['a:1', 'tea'],
    ['a:1', 'milk'],
  ] as const) {
    search.recordChange(peer, key)
  }
  t.match(resultOf(search.flush()), {
    set: [{ peer: 'b:1', key: 'tea', text: '4' }],
    gone: [{ peer: 'a:1', key: 'tea' }],
  })
  t.equal(resultOf(search.flush()), undefined)
})

t.test('a search can be limited to the keys of one peer', async (t) => {
  const { port } = fakePort({ 'a:1': { x: 1 }, 'b:1': { x: 2 } })
  const search = new KeySearch(port, { peer: 'b:1' })
  t.match(resultOf(search.flush()), { found: { count: 1 }, set: [{ peer: 'b:1' }] })
  search.recordChange('a:1', 'x')
  t.equal(resultOf(search.flush()), undefined)
})

t.test('a large search spans several feed updates, counts all matches and returns at most 500', async (t) => {
  const many = Object.fromEntries(Array.from({ length: 50_000 }, (_, i) => [`key:${i}`, i]))
  const { port } = fakePort({ 'a:1': many })
  const search = new KeySearch(port, {})
  t.equal(resultOf(search.flush()), undefined)
  t.equal(resultOf(search.flush()), undefined)
  const { found, set = [] } = resultOf(search.flush()) ?? {}
  t.strictSame([found?.count, set.length], [50_000, 500])
})

t.test('a search returns at most 200 changes per feed update, and restarts if too many are pending', async (t) => {
  const keys = Object.fromEntries(Array.from({ length: 3_000 }, (_, i) => [`key:${i}`, i]))
  const { port } = fakePort({ 'a:1': keys })
  const search = new KeySearch(port, {})
  resultOf(search.flush())
  for (let i = 0; i < 500; i++) search.recordChange('a:1', `key:${i}`)
  t.strictSame(
    [1, 2, 3, 4].map(() => resultOf(search.flush())?.set?.length),
    [200, 200, 100, undefined],
  )
  for (const key of Object.keys(keys)) search.recordChange('a:1', key)
  t.match(resultOf(search.flush()), { found: { count: 3_000 } })
})

t.test('a search with truncated results recounts its matches once after a batch of changes', async (t) => {
  const { port, held } = fakePort({ 'a:1': Object.fromEntries(Array.from({ length: 600 }, (_, i) => [`key:${i}`, i])) })
  const search = new KeySearch(port, {})
  const counts = (): number[] => Array.from({ length: 50 }).flatMap(() => resultOf(search.flush())?.count ?? [])
  t.strictSame(counts(), [])
  held.get('a:1')?.delete('key:599')
  for (const key of ['key:598', 'key:599']) search.recordChange('a:1', key)
  t.strictSame(counts(), [599])
})

/**
 * Runs a search's `flush()` to completion. Returns its result (`patch`), and the highest number of spied calls in one
 * event loop iteration (`most`).
 */
function tickOf(search: KeySearch, takeCalls: () => readonly unknown[]) {
  let most = 0
  const endTurn = (): void => void (most = Math.max(most, takeCalls().length))
  const patch = resultOf(search.flush(), endTurn)
  endTurn()
  return { patch, most }
}

t.test('a search reads 50 values per event loop iteration, and sends them together in one feed update', async (t) => {
  const keys = Object.fromEntries(Array.from({ length: 600 }, (_, i) => [`key:${i}`, i]))
  const { port } = fakePort({ 'a:1': keys })
  const reads = t.capture(port.state, 'getEntry', port.state.getEntry.bind(port.state))
  const search = new KeySearch(port, {})
  t.match(tickOf(search, reads), { patch: { set: { length: 500 } }, most: 50 })
  for (const key of Object.keys(keys)) search.recordChange('a:1', key)
  t.match(tickOf(search, reads), { patch: { set: { length: 200 } }, most: 50 })
})

t.test("a search shows a counter's total without reading each of its shares or pinning it in memory", async (t) => {
  const port = getPeerPort(new Telepathine(0))
  const { tables } = port.getInstance(SharedRegistry) as SharedRegistry
  // Write the shares directly, as if they came from other peers, so that the counter isn't opened locally.
  const table = tables.peer.gossip.tables.getOrCreate('\0Csum\0')
  for (let i = 0; i < 1_000; i++) tables.write(table, `${i}`, encodeValue(2, 64, recordHeaderBytes), undefined)
  const { patch, most } = tickOf(new KeySearch(port, {}), t.capture(table, 'at', table.at.bind(table)))
  t.match(patch, { set: [{ peer: 'counters', key: 'sum', text: '2000' }] })
  t.equal(most, 0)
  t.equal(table.isPermanent, false)
})

t.test('a search with truncated results reruns once half of the returned keys have been deleted', async (t) => {
  const { port, held } = fakePort({ 'a:1': Object.fromEntries(Array.from({ length: 2_000 }, (_, i) => [`k${i}`, i])) })
  const search = new KeySearch(port, {})
  for (const { key } of resultOf(search.flush())?.set?.slice(0, 250) ?? []) {
    held.get('a:1')?.delete(key)
    search.recordChange('a:1', key)
  }
  const patches = [1, 2, 3, 4].map(() => resultOf(search.flush()))
  t.strictSame(
    patches.map((patch) => patch?.gone?.length ?? patch?.found?.count),
    [200, 50, 1_750, undefined],
  )
  t.equal(patches[2]?.set?.length, 500)
})

t.test('checking many changes to long keys against a search yields to the event loop', async (t) => {
  const keys = new Set([...Array.from({ length: 3_000 }, (_, i) => `${'x'.repeat(900)}${i}`), 'tea'])
  const search = new KeySearch(fakePort({ 'a:1': {} }).port, { text: 'tea' })
  resultOf(search.flush())
  t.equal([...search.recordChanges(new Map([['a:1', keys]]))].length, 8)
  t.strictSame(resultOf(search.flush()), { gone: [{ peer: 'a:1', key: 'tea' }] })
})

t.test('a truncated result has the first keys in the requested order', async (t) => {
  const peer = new Telepathine(0)
  for (let i = 0; i < 1_200; i++) peer.set(`key ${i * 1_000}`, 'x'.repeat((i * 7) % 1_200), Date.now() + 1e9 - i * 1e5)
  peer.map('m').set('key 5', 'x'.repeat(5_000))
  const first = (query: KeyQuery) =>
    resultOf(new KeySearch(getPeerPort(peer), query).flush())
      ?.set?.slice(0, 3)
      .map(({ key }) => key)
  t.strictSame(first({ sort: 'key' }), ['key 0', 'key 5', 'key 1000'])
  t.strictSame(first({ sort: 'key', descending: true }), ['key 1199000', 'key 1198000', 'key 1197000'])
  t.strictSame(first({ sort: 'bytes', descending: true }), ['key 5', 'key 857000', 'key 514000'])
  t.strictSame(first({ sort: 'version', descending: true }), ['key 1199000', 'key 1198000', 'key 1197000'])
  t.strictSame(first({ sort: 'expiresAt' }), ['key 1199000', 'key 1198000', 'key 1197000'])
  t.strictSame(first({ sort: 'peer', descending: true }), ['key 5', 'key 0', 'key 1000'])
})

t.test('a long search finishes even if it is restarted on every feed update, and then runs again', async (t) => {
  const { port } = fakePort({ 'a:1': Object.fromEntries(Array.from({ length: 50_000 }, (_, i) => [`key:${i}`, i])) })
  const search = new KeySearch(port, {})
  const counts = Array.from({ length: 7 }, (_, tick) => {
    if (tick < 3) search.restart()
    return resultOf(search.flush())?.found?.count
  })
  t.strictSame(counts, [undefined, undefined, 50_000, undefined, undefined, 50_000, undefined])
})
