import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import {
  type WorkerCandidate,
  choose,
  compareStatus,
  leastBusy,
  matchesTags,
} from '../../../lib/work/routing/selection.js'

const place = (peer: string, more: Partial<WorkerCandidate> = {}): WorkerCandidate => ({
  peer,
  utilization: 0,
  serviceUtilization: more.utilization ?? 0,
  outstanding: 0,
  status: undefined,
  ...more,
})
const no = (): number => 0

function counts(draw: () => WorkerCandidate | undefined, times = 3_000): Record<string, number> {
  const found: Record<string, number> = {}
  for (let i = 0; i < times; i++) {
    const peer = draw()?.peer ?? ''
    found[peer] = (found[peer] ?? 0) + 1
  }
  return found
}

t.test('every policy returns the only candidate, or undefined if there is none', async (t) => {
  const random = seededRandom(1)
  for (const policy of ['p2c', 'least-loaded', 'random', 'round-robin', { key: 'k' }] as const) {
    t.equal(choose(policy, [], random, no), undefined)
    t.equal(choose(policy, [place('a')], random, no)?.peer, 'a')
  }
})

t.test('prefers the less loaded worker, unless it has no free slot and the busier worker does', async (t) => {
  const random = seededRandom(1)
  const streaming = place('streaming', { utilization: 5, serviceUtilization: 0.75 })
  for (const [utilization, chosen] of [
    [0.75, 'plain'],
    [1, 'streaming'],
  ] as const) {
    const two = [place('plain', { utilization }), streaming]
    t.strictSame(
      counts(() => choose('p2c', two, random, no), 20),
      { [chosen]: 20 },
    )
    t.strictSame([leastBusy(two)?.peer, leastBusy(two.toReversed())?.peer], [chosen, chosen], 'also after probes')
  }
})

t.test('the p2c policy never chooses the busiest of three workers, and spreads calls evenly on a tie', async (t) => {
  const random = seededRandom(1)
  const busy = [place('a', { utilization: 1 }), place('b'), place('c')]
  const { a, b = 0, c = 0 } = counts(() => choose('p2c', busy, random, no))
  t.equal(a, undefined)
  t.ok(Math.abs(b - c) < 300)
  const equal = [place('a'), place('b'), place('c')]
  for (const count of Object.values(counts(() => choose('p2c', equal, random, no)))) t.ok(Math.abs(count - 1_000) < 150)
})

t.test('the random policy chooses all workers equally often', async (t) => {
  const random = seededRandom(2)
  const found = counts(() => choose('random', [place('a'), place('b'), place('c')], random, no))
  t.equal(Object.keys(found).length, 3)
  for (const count of Object.values(found)) t.ok(Math.abs(count - 1_000) < 150)
})

t.test('the least-loaded policy breaks ties by the number of outstanding calls, then at random', async (t) => {
  const random = seededRandom(3)
  const places = [place('a', { status: 2 }), place('b', { status: 0.1, outstanding: 9 }), place('c', { status: 0.5 })]
  t.strictSame(
    counts(() => choose('least-loaded', places, random, no), 20),
    { b: 20 },
  )
  const tied = [
    place('a', { status: 1, outstanding: 1 }),
    place('b', { status: 1 }),
    place('c', { status: 1 }),
    place('d'),
  ]
  const { b = 0, c = 0, ...others } = counts(() => choose('least-loaded', tied, random, no))
  t.ok(Math.abs(b - c) < 200)
  t.strictSame(others, {})
})

t.test('worker statuses sort with numbers first, then strings, then other values', async (t) => {
  const sorted = [-1, 0.5, 3n, new Date(4), 'a', 'b', undefined]
  t.strictSame(
    sorted
      .toReversed()
      .sort((x, y) => compareStatus(x, y))
      .slice(0, 6),
    sorted.slice(0, 6),
  )
  for (const nothing of [undefined, null, NaN, {}, true, { toString: 1 }]) {
    t.ok(compareStatus(nothing, 'zzz') > 0)
    t.ok(compareStatus(1e9, nothing) < 0)
    t.equal(compareStatus(nothing, undefined), 0)
  }
})

t.test('worker statuses that are arrays are compared element by element', async (t) => {
  const sorted = [1e9, 'zzz', [], [9], [9, 0], [9, 2], [9, 10], [10], [10, 0], [[9], 1], [[10], 0], {}]
  t.strictSame(sorted.toReversed().sort(compareStatus), sorted)
  t.equal(compareStatus([1, 'a'], [1, 'a']), 0)
})

t.test('the round-robin policy cycles through the workers in order', async (t) => {
  let turn = 0
  const places = [place('a'), place('b'), place('c')]
  const names = Array.from({ length: 6 }, () => choose('round-robin', places, seededRandom(1), () => turn++)?.peer)
  t.equal(names.join(''), 'abcabc')
})

t.test('routing keys are stable and evenly spread, and move only when their own worker leaves', async (t) => {
  const places = Array.from({ length: 5 }, (_, i) => place(`10.0.0.${i}:9000`))
  const owner = (key: string, among: readonly WorkerCandidate[]) => choose({ key }, among, seededRandom(1), no)?.peer
  const keys = Array.from({ length: 2_000 }, (_, i) => `key ${i}`)
  const before = keys.map((key) => owner(key, places))
  t.strictSame(
    keys.map((key) => owner(key, places.toReversed())),
    before,
  )
  const gone = places[2]?.peer
  const after = keys.map((key) =>
    owner(
      key,
      places.filter(({ peer }) => peer !== gone),
    ),
  )
  t.ok(before.every((peer, i) => peer === after[i] || peer === gone))
  for (const { peer } of places) t.ok(Math.abs(before.filter((name) => name === peer).length - 400) < 120)
})

t.test('a worker matches if it has one of the "any" tags and all of the "all" tags', async (t) => {
  const tags = new Set(['a', 'b'])
  t.ok(matchesTags(tags, { any: [], all: [] }))
  t.ok(matchesTags(tags, { any: ['a', 'x'], all: ['b'] }))
  t.notOk(matchesTags(tags, { any: ['x'], all: [] }))
  t.notOk(matchesTags(tags, { any: [], all: ['a', 'x'] }))
})
