import t from 'tap'
import { thresholds } from '../../lib/common/pure/thresholds.js'
import type { Presence, Telepathine } from '../../lib/index.js'
import { Simulation } from '../../simulation/index.js'
import { World } from '../fixtures/world.js'
import { long } from '../fixtures/long.js'

/** Records the `join` and `leave` events of a presence list, in order. */
function reported(presence: Presence): string[] {
  const seen: string[] = []
  presence.on('join', (name, { peer, meta }) => seen.push(`+${name} ${peer} ${String(meta)}`))
  presence.on('leave', (name, { peer, meta }) => seen.push(`-${name} ${peer} ${String(meta)}`))
  return seen
}

t.test('entries are visible on every peer until they are removed', async (t) => {
  const world = new World(1)
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const seen = [a, b].map((peer) => reported(peer.presence('users')))
  const first = a.presence('users').track('anna', 1)
  const second = a.presence('users').track('anna', 2)
  b.presence('users').track('ben')
  await world.run(50)
  for (const peer of [a, b]) {
    const anna = peer
      .presence('users')
      .get('anna')
      .map(({ meta, peer: where }) => [where, meta])
    t.strictSame(anna, [
      [a.name, 1],
      [a.name, 2],
    ])
    t.strictSame([...peer.presence('users').list().keys()].toSorted(), ['anna', 'ben'])
  }
  first()
  first()
  await world.run(50)
  t.equal(b.presence('users').get('anna').length, 1)
  second()
  await world.run(50)
  t.strictSame(b.presence('users').get('anna'), [])
  for (const one of seen) {
    t.strictSame(
      one.filter((line) => line.includes('anna')),
      [`+anna ${a.name} 1`, `+anna ${a.name} 2`, `-anna ${a.name} 1`, `-anna ${a.name} 2`],
    )
  }
  t.strictSame([a.keys(), b.getRemoteKeys(a.name)], [[], []])
  t.throws(() => a.presence('users').track(''), { code: 'ERR_KEY' })
  t.throws(() => a.presence('users').track('a\0b'), { code: 'ERR_KEY' })
  t.throws(() => a.presence(''), { code: 'ERR_KEY' })
  await world.stop()
})

t.test("a peer's entries are removed when it stops, and return when it restarts", async (t) => {
  const world = new World(2)
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const seen = reported(b.presence('users'))
  a.presence('users').track('anna', 1)
  b.presence('users').track('ben', 2)
  await world.run(50)
  await world.settle(a.stop())
  await world.run(50)
  t.strictSame([...b.presence('users').list().keys()], ['ben'])
  await world.settle(a.start().ready())
  await world.run(3_000)
  t.strictSame(seen, [`+ben ${b.name} 2`, `+anna ${a.name} 1`, `-anna ${a.name} 1`, `+anna ${a.name} 1`])
  t.strictSame([...a.presence('users').list().keys()].toSorted(), ['anna', 'ben'])
  await world.stop()
})

t.test("size matches the length of list(), even while a stopped peer's entries are being removed", async (t) => {
  const world = new World(3)
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const users = b.presence('users')
  t.equal(users.size, 0)
  // Use more entries than can be removed in one event loop iteration.
  const count = thresholds.sliceSteps * 2 + 10
  for (let i = 0; i < count; i++) a.presence('users').track(`u${i}`)
  const [first, second] = [users.track('u0'), users.track('u0')]
  await world.until(() => users.list().size === count)
  t.equal(users.size, count)
  const sizes: number[] = []
  users.once('leave', () => {
    sizes.push(users.size)
    const end = users.track(`u${count - 1}`)
    sizes.push(users.size)
    end()
    sizes.push(users.size)
  })
  await world.settle(a.stop())
  await world.run(50)
  t.strictSame([...sizes, users.size], [1, 2, 1, 1])
  first()
  t.equal(users.size, 1)
  second()
  t.equal(users.size, 0)
  await world.stop()
})

long('removing an entry does not scan the other entries with the same name', async (t) => {
  const list = new World(1).peer().presence('room')
  const ends = Array.from({ length: 50_000 }, (_, i) => list.track('everyone', i))
  for (const end of ends.slice(0, -1)) end()
  t.match(list.get('everyone'), [{ meta: 49_999 }])
})

t.test("a peer that stops while another peer's entries are being restored leaks no timer", async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  await sim.run(1_000)
  a.presence('users').track('ann')
  await sim.run(500)
  sim.partition([0], [1])
  await sim.run(15_000)
  t.equal(b.livePeers().includes(a.name), false)
  const stopped = new Promise((resolve) => b.once('peer:start', () => resolve(b.stop())))
  sim.heal()
  await sim.run(15_000)
  await stopped
  t.strictSame(sim.violations, [])
})

t.test("after a partition, a peer's entries reflect the changes that it made while disconnected", async (t) => {
  const sim = new Simulation({ peers: 2 })
  await sim.run(1_000)
  const [here, there] = sim.peers.map((peer) => peer.presence('p')) as [Presence, Presence]
  there.track('lasting')
  const end = there.track('ended')
  await sim.run(1_000)
  for (const name of ['first', 'second']) {
    sim.partition([0], [1])
    await sim.run(15_000)
    t.equal(here.list().size, 0)
    end()
    there.track(name)
    sim.heal()
    await sim.run(15_000)
    t.strictSame([...here.list().keys()].sort(), [...there.list().keys()].sort())
  }
})

t.test('list() and get() return copies, which later changes and other callers do not affect', async (t) => {
  const [peer] = (await new World(1).cluster(1)) as [Telepathine]
  const users = peer.presence<number>('users')
  const metaOf = (list: ReturnType<typeof users.list>) =>
    Array.from(list, ([name, entries]) => [name, ...entries.map(({ meta }) => meta)].join(' '))
  const untrack = users.track('anna', 1)
  users.track('ben', 2)
  const [kept, changed] = [users.list(), users.list()]
  for (const entries of [changed.get('anna'), users.get('ben')]) (entries as unknown[]).pop()
  changed.clear()
  t.strictSame(metaOf(users.list()), ['anna 1', 'ben 2'])
  untrack()
  users.track('ben', 3)
  t.strictSame(metaOf(users.list()), ['ben 2 3'])
  t.strictSame(metaOf(kept), ['anna 1', 'ben 2'])
})
