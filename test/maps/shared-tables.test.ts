import t from 'tap'
import type { SharedMap } from '../../lib/index.js'
import { Simulation } from '../../simulation/index.js'
import { long } from '../fixtures/long.js'

const dayMs = 86_400_000

/**
 * Creates a cluster and lets its peers join. The returned `of()` gets a peer's map, and `read()` gets the distinct
 * values of `key` across all peers.
 */
async function cluster(
  peers: number,
): Promise<{ sim: Simulation; of: (peer: number) => SharedMap; read(): unknown[] }> {
  const sim = new Simulation({ peers })
  await sim.run(3_000)
  const of = (peer: number): SharedMap => sim.peers[peer]!.map('settings', { deletionMS: 60_000 })
  return { sim, of, read: () => [...new Set(sim.peers.map((_, peer) => of(peer).get('key')))] }
}

async function heal(sim: Simulation): Promise<void> {
  sim.heal()
  await sim.run(20_000)
}

t.test('setDefault() sets a missing key on all peers, and leaves an existing value unchanged', async (t) => {
  const { sim, of, read } = await cluster(2)
  const changes: unknown[] = []
  of(1).on('change', (...change) => changes.push(change))
  t.equal(of(0).setDefault('key', 'first'), true)
  await sim.run(100)
  t.equal(of(1).setDefault('key', 'second'), true)
  await sim.run(100)
  t.strictSame([read(), changes], [['first'], [['key', 'first', sim.peers[0]!.name, undefined]]])
})

t.test('setDefault() sets a key that was deleted or has expired', async (t) => {
  const { sim, of, read } = await cluster(2)
  sim.skewClock(0, 400 * dayMs)
  of(0).delete('key')
  await sim.run(100)
  of(1).setDefault('key', 'after the deletion')
  await sim.run(100)
  t.strictSame(read(), ['after the deletion'])
  of(1).set('key', 'short', sim.now() + 1_000)
  await sim.run(2_000)
  of(1).setDefault('key', 'after the expiry')
  await sim.run(100)
  t.strictSame(read(), ['after the expiry'])
})

for (const [clock, skewOf] of Object.entries<(now: number) => number>({
  right: () => 0,
  'years behind': () => -4_000 * dayMs,
  'at the start of 1970': (now) => -now,
})) {
  t.test(`setDefault() loses to a concurrent write or deletion from a peer whose clock is ${clock}`, async (t) => {
    const { sim, of, read } = await cluster(2)
    sim.skewClock(0, skewOf(sim.now()))
    sim.partition([0], [1])
    of(0).set('key', 'chosen')
    of(0).delete('gone')
    await sim.run(5_000)
    for (const key of ['key', 'gone']) of(1).setDefault(key, 'a longer default')
    await heal(sim)
    t.strictSame([read(), of(0).has('gone'), of(1).has('gone')], [['chosen'], false, false])
  })
}

long("setDefault() on a deleted key loses to a concurrent write, even if that writer's clock is behind", async (t) => {
  const peers = 12
  const { sim, of } = await cluster(peers)
  const keys = Array.from({ length: 20 * peers }, (_, i) => `key ${i}`)
  sim.skewClock(0, dayMs)
  for (const key of keys) of(0).delete(key)
  await sim.run(1_000)
  sim.partition([0])
  keys.forEach((key, i) => of(1 + (i % (peers - 1))).set(key, 'chosen'))
  for (const key of keys) of(0).setDefault(key, `default of ${key}`)
  await heal(sim)
  t.strictSame(new Set(of(0).values()), new Set(['chosen']))
})

t.test("the earliest of several concurrent setDefault() calls wins, according to the writers' clocks", async (t) => {
  const { sim, of, read } = await cluster(3)
  sim.partition([0], [1], [2])
  sim.skewClock(1, -2)
  for (const peer of [0, 1, 2]) {
    of(peer).setDefault('key', peer === 1 ? 'b' : 'a longer one')
    await sim.run(1)
  }
  await heal(sim)
  t.strictSame(read(), ['b'])
})

t.test('peers converge if setDefault() sets different values of equal length across a restart', async (t) => {
  const { sim, of, read } = await cluster(3)
  of(0).delete('key')
  await sim.run(1_000)
  sim.partition([0], [1, 2])
  of(2).setDefault('key', 'one')
  await sim.run(5_000)
  sim.crash(2)
  sim.partition([0, 2], [1])
  sim.restart(2)
  await sim.run(10_000)
  of(2).setDefault('key', 'two')
  await sim.run(5_000)
  t.strictSame(read(), ['two', 'one'])
  await heal(sim)
  t.equal(read().length, 1)
})

t.test('setDefault() takes effect after the tombstone of an earlier deletion has expired', async (t) => {
  const { sim, of, read } = await cluster(2)
  of(0).delete('key')
  await sim.run(75_000)
  of(1).setDefault('key', 'default')
  await sim.run(20_000)
  t.strictSame(read(), ['default'])
})

t.test('setDefault() throws the same errors as set(), even if the key already has a value', async (t) => {
  const { sim, of } = await cluster(1)
  of(0).set('key', 1)
  for (const key of ['key', 'other']) {
    t.throws(() => of(0).setDefault(key, () => 1), { code: 'ERR_VALUE' })
    t.throws(() => of(0).setDefault(key, new Uint8Array(9 << 20)), { code: 'ERR_TOO_LARGE' })
  }
  t.throws(() => of(0).setDefault('', 1), { code: 'ERR_KEY' })
  await sim.peers[0]!.stop()
  t.throws(() => of(0).setDefault('key', 1), { code: 'ERR_STOPPED' })
  t.strictSame([...of(0)], [['key', 1]])
})

t.test('iterators and joining peers see the right entries while a map grows and shrinks', async (t) => {
  const { sim, of } = await cluster(2)
  const numbers = (from: number, to: number): number[] => Array.from({ length: to - from }, (_, i) => from + i)
  for (const n of numbers(0, 20)) of(0).set(`${n}`, n, n < 5 ? sim.now() + 5_000 : undefined)
  await sim.run(100)
  const values = of(1).values()
  const take = (count: number): unknown[] => Array.from({ length: count }, () => values.next().value)
  t.strictSame(take(10), numbers(0, 10))
  sim.add()
  for (const n of numbers(20, 60)) of(0).set(`${n}`, n, sim.now() + 5_000)
  await sim.run(3_000)
  t.strictSame([take(5), of(2).size], [numbers(10, 15), 60])
  await sim.run(90_000)
  t.strictSame([...values], numbers(15, 20))
  for (const peer of [0, 1, 2]) t.strictSame(new Set(of(peer).values()), new Set(numbers(5, 20)))
})

for (const [kind, perMs, write] of [
  ['permanent', 500, (map) => map.set('key', 'hot')],
  ['expiring', 15, (map, now) => map.set('key', 'hot', now + dayMs)],
  ['deleted', 15, (map) => [map.set('key', 'hot'), map.delete('key')]],
] satisfies [string, number, (map: SharedMap, now: number) => unknown][]) {
  t.test(`a later write wins over ${perMs} writes per millisecond to the same key (${kind})`, async (t) => {
    const { sim, of, read } = await cluster(2)
    sim.partition([0], [1])
    for (let ms = 0; ms < 5; ms++) {
      for (let i = 0; i < perMs; i++) write(of(0), sim.now())
      await sim.run(1)
    }
    of(1).set('key', 'later')
    await heal(sim)
    t.strictSame(read(), ['later'])
  })
}

t.test('timestamp ties go to a deletion, then to the longer value, then by byte order', async (t) => {
  const { sim, of, read } = await cluster(3)
  sim.skewClock(2, 400 * dayMs)
  for (const [winner, loser] of [
    [undefined, 'a'],
    ['aa', 'b'],
    ['b', 'a'],
  ]) {
    for (const peer of [0, 1]) {
      of(2).set('key', 'from a fast clock')
      await sim.run(500)
      if (winner === undefined) of(peer).delete('key')
      else of(peer).set('key', winner)
      of(1 - peer).set('key', loser)
      await sim.run(500)
      t.strictSame(read(), [winner])
    }
  }
})
