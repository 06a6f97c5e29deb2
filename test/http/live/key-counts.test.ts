import t from 'tap'
import { KeyCounts } from '../../../lib/http/live/key-counts.js'
import { fakePort } from './fixtures/port.js'

t.test("a peer's keys are recounted only after its log changes", async (t) => {
  const { port, held } = fakePort({ 'a:1': { x: 1 }, 'b:1': {} })
  const counts = new KeyCounts(port)
  counts.startTick()
  t.strictSame([counts.count('a:1', 1, 1), counts.count('b:1', 1, 1)], [1, 0])
  held.get('b:1')?.set('y', 1)
  counts.startTick()
  t.equal(counts.count('b:1', 1, 1), 0, 'the same version is not counted twice')
  t.equal(counts.count('b:1', 1, 2), 1)
  t.equal(counts.count('b:1', 2, 1), 1, 'a new incarnation is counted')
})

t.test('counting many keys is spread over several feed updates, and recounts are throttled', async (t) => {
  const many = () => Object.fromEntries(Array.from({ length: 7_500 }, (_, i) => [`key:${i}`, i]))
  const { port, held, pass } = fakePort({ 'a:1': many(), 'b:1': many(), 'c:1': many() })
  const counts = new KeyCounts(port)
  const all = () => ['a:1', 'b:1', 'c:1'].map((peer) => counts.count(peer, 1, 1))
  counts.startTick()
  t.strictSame(all(), [7_500, 7_500, null])
  counts.startTick()
  t.strictSame(all(), [7_500, 7_500, 7_500])
  held.get('a:1')?.set('one more', 1)
  counts.startTick()
  t.equal(counts.count('a:1', 1, 2), 7_500)
  pass(1_500)
  t.equal(counts.count('a:1', 1, 2), 7_501)
})

t.test("counting one peer's many keys does not delay the count for a peer with few keys", async (t) => {
  const many = Object.fromEntries(Array.from({ length: 25_000 }, (_, i) => [`key:${i}`, i]))
  const { port, held, pass } = fakePort({ 'a:1': many, 'b:1': { x: 1 } })
  const counts = new KeyCounts(port)
  const tick = (version: number, incarnation = 1): unknown[] => {
    counts.startTick()
    return [counts.count('a:1', incarnation, version), counts.count('b:1', 1, 1)]
  }
  t.strictSame(tick(1), [null, 1])
  t.strictSame(tick(2), [25_000, 1])
  held.get('a:1')?.delete('key:0')
  pass(5_000)
  t.strictSame(
    [tick(2), tick(2)],
    [
      [25_000, 1],
      [24_999, 1],
    ],
    'a change during a count causes another one',
  )
  pass(5_000)
  tick(3)
  held.set('a:1', new Map([['new', 1]]))
  t.strictSame(tick(1, 2), [1, 1], 'a restart ends the count')
})

t.test('long keys take more feed updates to count than the same number of short keys', async (t) => {
  const keys = (prefix: string) => Object.fromEntries(Array.from({ length: 4_000 }, (_, i) => [`${prefix}${i}`, i]))
  const counts = new KeyCounts(fakePort({ 'a:1': keys('x'), 'b:1': keys('x'.repeat(200)) }).port)
  const tick = (): unknown[] => {
    counts.startTick()
    return ['a:1', 'b:1'].map((peer) => counts.count(peer, 1, 1))
  }
  t.strictSame(tick(), [4_000, null])
  t.strictSame(tick(), [4_000, 4_000])
})
