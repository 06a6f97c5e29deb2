import t from 'tap'
import { Beliefs } from '../../lib/peer/beliefs.js'
import { TelepathineError } from '../../lib/common/errors.js'
import type { Gossip } from '../../lib/gossip/gossip.js'
import type { GossipView } from '../../lib/gossip/views.js'
import type { Telepathine } from '../../lib/telepathine.js'
import { Simulation } from '../../simulation/simulation.js'
import { overrideChecks } from '../fixtures/checks.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { World } from '../fixtures/world.js'
import { long } from '../fixtures/long.js'

long('concurrent writes to a believe() key converge on one value, and peers then stop rewriting it', async (t) => {
  for (let seed = 1; seed <= 12; seed++) {
    const world = new World(seed, 40)
    const peers = await world.cluster(5)
    let sets = 0
    for (const peer of peers) {
      peer.believe('leader')
      peer.know('leader', () => sets++)
    }
    await world.run(5)
    // Run several rounds of concurrent writes, each while earlier updates may still be in flight.
    for (let round = 0; round < 4; round++) {
      for (const [i, peer] of peers.entries()) if (world.random.unit() < 0.7) peer.set('leader', `${round}:${i}`)
      await world.run(world.random.unit() * 60)
    }
    await world.run(3_000)
    const values = new Set(peers.map((peer) => peer.get('leader')))
    t.equal(values.size, 1, `seed ${seed}: all hold ${String(peers[0]?.get('leader'))}`)
    for (const peer of peers) {
      for (const other of peer.allPeers()) t.equal(peer.getRemote(other, 'leader'), peer.get('leader'))
    }
    const before = sets
    await world.run(10_000)
    t.equal(sets, before, 'nothing is set any more')
    await world.stop()
  }
})

t.test('the last write wins, even within one millisecond or from a peer with a slow clock', async (t) => {
  const world = new World(5)
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const clock = { ...world.clock, wall: () => world.clock.wall() - 3_600_000 }
  const slow = world.peer(0, [a.name], { clock }).start()
  await world.until(() => slow.livePeers().length === 2)
  for (const peer of [a, b, slow]) peer.believe('x')
  await world.run(1)
  a.set('x', 9)
  a.set('x', 1)
  await world.run(100)
  t.strictSame(
    [a, b, slow].map((peer) => peer.get('x')),
    [1, 1, 1],
  )
  slow.set('x', 'slow')
  await world.run(100)
  t.strictSame(
    [a, b, slow].map((peer) => peer.get('x')),
    ['slow', 'slow', 'slow'],
  )
  await world.stop()
})

t.test("a peer that calls believe() adopts another peer's value, until it unsubscribes", async (t) => {
  const world = new World(6)
  const [writer, believer] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const adopted: unknown[][] = []
  const off = believer.believe<number>('temp:*', function (...values) {
    adopted.push([this.event, ...values])
  })
  await world.run(1)
  believer.set('temp:in', 5)
  await world.run(50)
  writer.set('temp:in', 7)
  await world.run(50)
  t.equal(believer.get('temp:in'), 7)
  t.equal(writer.getRemote(believer.name, 'temp:in'), 7)
  t.strictSame(adopted, [['temp:in', writer.name, 7, 'temp:in', undefined]])
  writer.set('temp:in', 7)
  await world.run(50)
  t.equal(adopted.length, 1, 'the same value is not reported again')
  off()
  writer.set('temp:in', 8)
  await world.run(50)
  t.equal(believer.get('temp:in'), 7)
  t.equal(writer.get('temp:in'), 8)
  await world.stop()
})

t.test('believe() adopts existing values along with their expiry time', async (t) => {
  const world = new World(7)
  const [writer, believer] = (await world.cluster(2)) as [Telepathine, Telepathine]
  writer.set('x', 'old', world.clock.wall() + 500)
  await world.run(50)
  t.equal(believer.get('x'), undefined)
  believer.believe('x')
  await world.run(1)
  t.equal(believer.get('x'), 'old')
  await world.run(600)
  t.equal(believer.get('x'), undefined)
  await world.stop()
})

t.test('a joining peer adopts the newest value, even though another peer still has an old one', async (t) => {
  const world = new World(8)
  const [a, b, c] = (await world.cluster(3)) as [Telepathine, Telepathine, Telepathine]
  a.believe('x')
  b.believe('x')
  await world.run(1)
  c.set('x', 'old')
  await world.run(50)
  a.set('x', 'new')
  await world.run(5_000)
  const late = world.peer(0, [a.name]).start()
  late.believe('x')
  await world.run(2_000)
  t.strictSame(
    [a, b, late].map((peer) => peer.get('x')),
    ['new', 'new', 'new'],
  )
  t.equal(c.get('x'), 'old')
  await world.stop()
})

t.test('a deletion applies to every peer that calls believe() for the key, even one that joins later', async (t) => {
  const world = new World(10)
  const [a, b, c] = (await world.cluster(3)) as [Telepathine, Telepathine, Telepathine]
  for (const peer of [a, b]) peer.believe('x')
  await world.run(1)
  a.set('x', 1)
  await world.run(50)
  b.delete('x')
  await world.run(50)
  const late = world.peer(0, [c.name]).start()
  for (const peer of [c, late]) peer.believe('x')
  await world.run(3_000)
  t.strictSame([a, b, c, late].flatMap((peer) => [peer.get('x') ?? [], peer.keys()]).flat(), [])
  late.set('x', 2)
  await world.run(50)
  t.strictSame(
    [a, b, c, late].map((peer) => peer.get('x')),
    [2, 2, 2, 2],
    'it can be set again',
  )
  await world.stop()
})

t.test("a value can be overwritten even if its writer's clock is days ahead", async (t) => {
  const world = new World(11)
  const [a] = (await world.cluster(1)) as [Telepathine]
  const clock = { ...world.clock, wall: () => world.clock.wall() + 9 * 86_400_000 }
  const ahead = world.peer(0, [a.name], { clock }).start()
  await world.until(() => ahead.livePeers().length === 1)
  for (const peer of [a, ahead]) peer.believe('x')
  await world.run(1)
  ahead.set('x', 'early')
  await world.run(50)
  a.set('x', 'now')
  await world.run(50)
  t.strictSame(
    [a, ahead].map((peer) => peer.get('x')),
    ['now', 'now'],
  )
  await world.stop()
})

t.test('believe() retries a write that fails with ERR_OVERLOAD, but reports ERR_TOO_LARGE as an error', async (t) => {
  const world = new World(9)
  const set: string[] = []
  const failed: unknown[] = []
  let refusal: TelepathineError | undefined = new TelepathineError('ERR_OVERLOAD', 'full')
  const held = { value: Uint8Array.of(9), version: 1, deadline: undefined }
  const gossip: Pick<Gossip, 'view' | 'set'> = {
    view: { name: 'self', get: (peer) => (peer === 'self' ? undefined : held), peers: () => ['other'] } as GossipView,
    set: (key) => {
      if (refusal) throw refusal
      return set.push(key) > 0
    },
  }
  const beliefs = new Beliefs({
    delayJoined: () => () => undefined,
    gossip: gossip as Gossip,
    clock: world.clock,
    isRunning: () => true,
    getDeletionTimestamp: () => 0,
    onLocalWrite: () => undefined,
    onAdopted: () => undefined,
    onError: (error) => failed.push(error),
  })
  beliefs.add('x', () => undefined)
  beliefs.onRemoteSet('other', 'x', held.value, undefined)
  beliefs.retryPostponed()
  t.strictSame([set, failed], [[], []])
  refusal = undefined
  beliefs.retryPostponed()
  beliefs.retryPostponed()
  t.strictSame(set, ['x'])

  refusal = new TelepathineError('ERR_TOO_LARGE', 'the key space is full')
  beliefs.onRemoteSet('other', 'x', held.value, undefined)
  t.strictSame(failed, [refusal], 'what will never find room is reported')
})

t.test('with many keys, believe() adopts an exact key immediately, and wildcard matches in batches', async (t) => {
  overrideChecks(t, true, { sliceSteps: 10 })
  const world = new World()
  const [a, b, c] = (await world.cluster(3)) as [Telepathine, Telepathine, Telepathine]
  const keys = Array.from({ length: 100 }, (_, i) => `flag:${i}`)
  for (const key of [...keys, 'mode', 'other']) a.set(key, 'old')
  await world.run(10)
  for (const key of keys.slice(50)) c.set(key, 'new')
  await world.run(1_000)
  const adopted: string[] = []
  b.believe('flag:*', (_from, value, key) => adopted.push(`${key} ${String(value)}`))
  b.believe('mode')
  await Promise.resolve()
  t.strictSame([b.get('mode'), adopted.length], ['old', 8], 'two of the ten steps go to keys of the library')
  await world.run(1_000)
  t.strictSame(adopted.toSorted(), keys.map((key, i) => `${key} ${i < 50 ? 'old' : 'new'}`).toSorted())
  t.equal(b.get('other'), undefined)
  await world.stop()
})

t.test('stop() interrupts believe() while it is adopting keys, and the rest are adopted after a restart', async (t) => {
  overrideChecks(t, true, { sliceSteps: 10 })
  const world = new World()
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  for (let i = 0; i < 100; i++) a.set(`flag:${i}`, i)
  await world.run(1_000)
  const adopted: string[] = []
  b.believe('flag:*', (_from, _value, key) => adopted.push(key))
  await Promise.resolve()
  await world.settle(b.stop())
  t.equal(adopted.length, 8)
  b.start()
  await world.run(2_000)
  t.strictSame([adopted.length, new Set(adopted).size, b.keys().length], [100, 100, 100])
  await world.stop()
})

long('a deletion survives a partition of under 30 days, but a longer one undoes it with a warning', async (t) => {
  for (const [hours, value, count] of [
    [29 * 24, undefined, 0],
    [31 * 24, 'day', 2],
  ] as const) {
    for (const isAsleep of [false, true]) {
      const sim = new Simulation({ peers: 2, options: { heartbeatIntervalMS: 60_000, gossipIntervalMS: 120_000 } })
      const [a, b] = sim.peers as [Telepathine, Telepathine]
      for (const peer of sim.peers) peer.believe('mode')
      a.set('mode', 'day')
      await sim.run(1_000)
      const warnings = await captureWarnings(async () => {
        sim.partition([0], [1])
        a.delete('mode')
        for (const index of [0, 1]) sim.pause(index, isAsleep ? hours * 3_600_000 : 0)
        await sim.run(isAsleep ? 0 : 600_000)
        for (const index of [0, 1]) sim.pause(index, isAsleep ? 0 : hours * 3_600_000)
        await sim.run(hours * 3_600_000 - 1)
        await sim.run(isAsleep ? 0 : 2_000)
        sim.heal()
        await sim.run(300_000)
      })
      t.strictSame([a.get('mode'), b.get('mode')], [value, value], `${hours} hours`)
      t.equal(warnings.filter((text) => text.includes('deletions are kept for only 720 hours')).length, count)
    }
  }
})

long('a peer that uses believe() warns after 31 days offline, and gets no duplicate events', async (t) => {
  const sim = new Simulation({ peers: 2, options: { heartbeatIntervalMS: 60_000, gossipIntervalMS: 120_000 } })
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  b.believe('mode')
  await sim.run(1_000)
  a.say('heard', 1, 800 * 3_600_000)
  await sim.run(1_000)
  await b.stop()
  sim.pause(0, 744 * 3_600_000)
  await sim.run(744 * 3_600_000 + 1)
  a.say('new')
  const warnings = await captureWarnings(() => sim.run(b.start() && 5_000))
  t.match(warnings, [/for 744 hours: believed keys/])
  t.strictSame(sim.violations, [])
})

t.test("believe() removes the local value if a newer value exceeds this peer's maxValueBytes", async (t) => {
  const world = new World(1)
  const [a] = (await world.cluster(1)) as [Telepathine]
  const b = world.peer(0, [a.name], { maxValueBytes: 1_000 }).start()
  b.believe('mode')
  a.set('mode', 'old')
  await world.until(() => b.get('mode') === 'old')
  a.set('mode', 'x'.repeat(5_000))
  await captureWarnings(() => world.run(100))
  t.equal(b.get('mode'), undefined)
  await world.stop()
})

t.test('joined() waits until believe() has adopted all existing keys that match a wildcard pattern', async (t) => {
  overrideChecks(t, true, { sliceSteps: 10 })
  const world = new World()
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  for (let i = 0; i < 100; i++) a.set(`flag:${i}`, i)
  await world.run(1_000)
  b.believe('flag:*')
  t.equal(await world.settle(b.joined().then(() => b.keys().length)), 100)
  b.believe('flag:*')
  await world.settle(b.stop())
  t.equal(
    await world.settle(b.start().joined()),
    b,
    'a search that was cancelled by a shutdown does not delay a later join',
  )
  await world.stop()
})
