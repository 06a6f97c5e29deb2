import t from 'tap'
import { DeliveredEvents } from '../../../lib/gossip/state/delivered-events.js'
import { getIdentity } from '../../../lib/gossip/identity.js'
import type { Telepathine } from '../../../lib/index.js'
import type { Simulation } from '../../../simulation/index.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'
import { nameOf, textOf } from '../fixtures/members.js'
import { formed } from '../fixtures/narrow.js'

const hourMs = 3_600_000
const heardBy = (peer: Peer): string[] => peer.reported('event').map(({ value }) => textOf(value))

t.test('a long-lived event is not redelivered after a partition longer than forgetAfterMs', async (t) => {
  const cluster = Cluster.formed(2, { forgetAfterMs: 10_000 })
  const [a, b] = cluster.peers as [Peer, Peer]
  a.say('event', 'before', hourMs)
  for (const round of ['first', 'second']) {
    cluster.run(100)
    cluster.cut(a, b)
    cluster.run(20_000)
    a.say('event', round, hourMs)
    cluster.cut(a, b, false)
    cluster.run(5_000)
  }
  t.equal(b.reported('peer:forgotten').length, 2)
  t.strictSame(heardBy(b), ['before', 'first', 'second'])
  t.strictSame(b.reported('missed'), [])
})

t.test('a receiver that stops and restarts gets only the events that it has not seen', async (t) => {
  const cluster = Cluster.formed(2)
  const [a, b] = cluster.peers as [Peer, Peer]
  a.say('event', 'before')
  cluster.run(100)
  b.leave()
  a.say('event', 'meanwhile')
  cluster.run(100)
  b.start(2)
  cluster.run(1_000)
  t.strictSame(heardBy(b), ['before', 'meanwhile'])
})

t.test('events arrive exactly once from a sender that restarted with its clock set back', async (t) => {
  const cluster = new Cluster()
  const remembers = cluster.add().start(1)
  const former = cluster.add().start(1_000_000, [remembers])
  cluster.run(1_000)
  former.crash()
  const fresh = cluster.add().start(1)
  const sender = cluster.again(former)
  cluster.cut(sender, remembers)
  sender.start(5, [fresh])
  for (const text of ['one', 'two']) sender.say('event', text)
  cluster.run(1_000)
  t.strictSame(heardBy(fresh), ['one', 'two'])
  cluster.cut(sender, remembers, false)
  sender.gossip.seeds.add(remembers.name)
  sender.tick()
  cluster.run(3_000)
  t.ok(sender.gossip.view.incarnation > 1_000_000)
  sender.say('event', 'three')
  cluster.run(1_000)
  t.strictSame(
    [heardBy(fresh), heardBy(remembers)],
    [
      ['one', 'two', 'three'],
      ['one', 'two', 'three'],
    ],
  )
})

t.test('when the record of delivered events is full, senders with expired events are evicted first', async (t) => {
  const heard = new DeliveredEvents(20_000)
  heard.remember(getIdentity(nameOf(0), 1).id, 7, hourMs, 0)
  for (let i = 1; i <= 20_000; i++) heard.remember(getIdentity(nameOf(i), 1).id, 3, i, i)
  t.strictSame(
    [0, 1, 20_000].map((i) => heard.latestSequence(nameOf(i), [1])),
    [7, 0, 3],
  )
})

/** In each scenario, peer 1 can't receive the events of `send` until they have expired. */
const outages: Record<string, (sim: Simulation, send: (sender: Telepathine) => Promise<void>) => Promise<void>> = {
  async 'a sender that started during a pause'(sim, send) {
    sim.pause(1, 25_000)
    await sim.run(6_000)
    await send(sim.add())
  },
  async 'a sender that restarted behind a partition'(sim, send) {
    sim.partition([1])
    sim.crash(2)
    await send(sim.restart(2))
  },
  async 'a new sender whose clock is behind'(sim, send) {
    sim.partition([1])
    const sender = sim.add()
    sim.skewClock(3, -hourMs)
    await send(sender)
  },
  async 'a new sender whose clock is ahead'(sim, send) {
    sim.partition([1])
    const sender = sim.add()
    sim.skewClock(3, hourMs)
    await send(sender)
  },
  async 'a sender that was forgotten'(sim, send) {
    sim.partition([1])
    await send(sim.peers[2]!)
    await sim.run(30_000)
  },
  async 'a known sender between stop() and start()'(sim, send) {
    await sim.peers[1]!.stop()
    await send(sim.peers[0]!)
    sim.peers[1]!.start()
  },
}

for (const [name, outage] of Object.entries(outages)) {
  t.test(`a peer emits events:missed for the expired events of ${name}`, async (t) => {
    const sim = await formed(t, { peers: 3, options: { forgetAfterMS: 30_000 } })
    let missed = 0
    sim.peers[1]!.on('events:missed', (_, count) => (missed += count))
    sim.peers[0]!.say('heard')
    await sim.run(100)
    await outage(sim, async (sender) => {
      await sim.run(8_000)
      for (const i of [1, 2, 3]) sender.say('lost', i, 1_000)
      await sim.run(2_000)
    })
    sim.heal()
    await sim.run(20_000)
    t.equal(missed, 3)
  })
}

t.test('events that expired before a peer started are not reported as missed, even after a late join', async (t) => {
  const sim = await formed(t, { peers: 2 })
  sim.peers[0]!.say('old', 1, 1_000)
  await sim.run(2_000)
  const late = sim.add()
  let missed = 0
  late.on('events:missed', (_, count) => (missed += count))
  sim.partition([2])
  await sim.run(8_000)
  t.ok(late.isFounder)
  sim.heal()
  await sim.run(10_000)
  t.strictSame([late.livePeers().length, missed], [2, 0])
})
