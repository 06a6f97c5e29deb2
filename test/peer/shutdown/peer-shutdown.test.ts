import t from 'tap'
import { getPeerPort } from '../../../lib/peer/port.js'
import type { Telepathine } from '../../../lib/telepathine.js'
import { Simulation } from '../../../simulation/simulation.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { World } from '../../fixtures/world.js'

/** Creates a peer with a write that can't reach the only other peer, because of a partition. */
async function cutOff(): Promise<{ sim: Simulation; peer: Telepathine; other: Telepathine }> {
  const sim = new Simulation({ peers: 2 })
  await sim.run(2_000)
  const [peer, other] = sim.peers as [Telepathine, Telepathine]
  sim.partition([0], [1])
  peer.set('key', 'value')
  return { sim, peer, other }
}

t.test('stop() rejects after timeoutMS and names the peers that have not confirmed its writes', async (t) => {
  for (const drainMS of [0, 100]) {
    const { sim, peer, other } = await cutOff()
    const began = sim.now()
    let hasStopped = false
    peer.on('stop', () => (hasStopped = true))
    const message = `${peer.name} has stopped, but ${other.name} did not confirm its last writes in time`
    await t.rejects(peer.stop({ timeoutMS: 700, drainMS }), { code: 'ERR_TIMEOUT', message })
    t.equal(Math.round((sim.now() - began) / 10) * 10, 700 + drainMS)
    t.ok(hasStopped)
    await t.resolves(peer.stop({ timeoutMS: 700 }), 'a stopped peer has nothing to wait for')
  }
})

t.test('without timeoutMS, stop() resolves after 10 s and warns about unconfirmed writes', async (t) => {
  const { sim, peer } = await cutOff()
  const began = sim.now()
  const warnings = await captureWarnings(() => peer.stop())
  t.equal(Math.round((sim.now() - began) / 100), 100)
  t.match(warnings, [/did not confirm its last writes/])
})

t.test('a peer can write immediately after a restart, even if its shutdown is still in progress', async (t) => {
  const sim = new Simulation({ peers: 2 })
  await sim.run(2_000)
  const [peer, other] = sim.peers as [Telepathine, Telepathine]
  const heard: unknown[] = []
  other.hear('event', (data) => heard.push(data))
  for (const leavingMs of [0, 0.3, 100]) {
    void peer.stop()
    await sim.run(leavingMs)
    peer.start().set('key', leavingMs)
    peer.say('event', leavingMs)
    await sim.run(2_000)
    t.equal(other.getRemote(peer.name, 'key'), leavingMs)
  }
  t.strictSame(heard, [0, 0.3, 100])
})

t.test('stop() resolves under a custom clock that the test does not advance', async (t) => {
  const [peer] = (await new World().cluster(2)) as [Telepathine]
  peer.set('key', 'value')
  await t.resolves(peer.stop())
})

t.test("a stopping peer emits peer:rejected if its last write exceeds another peer's maxValueBytes", async (t) => {
  const world = new World()
  const [writer] = (await world.cluster(1)) as [Telepathine]
  await world.settle(world.peer(0, [writer.name], { maxValueBytes: 1_000 }).start().joined())
  await world.run(100)
  const reasons: string[] = []
  writer.on('peer:rejected', ({ reason }) => reasons.push(reason))
  writer.set('key', 'x'.repeat(5_000))
  await captureWarnings(() => world.settle(writer.stop()))
  t.match(reasons, [/leaves out entries .* its maxValueBytes is 1000/])
  await world.stop()
})

t.test('events that arrive during shutdown are delivered exactly once after a restart', async (t) => {
  const sim = new Simulation({ peers: 2 })
  await sim.run(2_000)
  const [peer, other] = sim.peers as [Telepathine, Telepathine]
  const heard: unknown[] = []
  peer.hear('event', (data) => {
    heard.push(data)
    if (data === 1) void peer.stop()
  })
  for (const data of [1, 2]) other.say('event', data)
  await sim.run(0.1)
  other.say('event', 3)
  await sim.run(1_000)
  t.strictSame(heard, [1])
  peer.start()
  await sim.run(2_000)
  t.strictSame(heard, [1, 2, 3])
})

t.test('addPeer() reconnects to a peer that left and has restarted', async (t) => {
  const world = new World()
  const [first, second] = (await world.cluster(2)) as [Telepathine, Telepathine]
  await world.settle(second.stop())
  await world.settle(world.peer(second.port).start().joined())
  t.equal(first.addPeer(second.name), false)
  await t.resolves(world.until(() => first.livePeers().length === 1))
  await world.stop()
})

/** Creates a peer with a layer that takes `ms` to flush on shutdown. `seen` records the order of the shutdown steps. */
async function withLayer(ms: number | undefined): Promise<{ sim: Simulation; peer: Telepathine; seen: string[] }> {
  const sim = new Simulation({ peers: 2 })
  await sim.run(2_000)
  const peer = sim.peers[0]!
  const port = getPeerPort(peer)
  const seen: string[] = []
  port.shutdown.add({
    flush: () => {
      seen.push('before')
      if (ms === undefined) return undefined
      return new Promise<void>((resolve) => port.clock.after(ms, resolve)).then(() =>
        seen.push(port.isRunning ? 'done' : 'too late'),
      )
    },
  })
  port.observe({ stopping: () => seen.push('stopping') })
  peer.on('stop', () => seen.push('stop'))
  return { sim, peer, seen }
}

t.test('a peer keeps running until its layers have flushed, even if stop() is called repeatedly', async (t) => {
  for (const drainMS of [0, 100]) {
    const { peer, seen } = await withLayer(300)
    await Promise.all([peer.stop({ drainMS }), peer.stop(), peer.stop({ drainMS })])
    t.strictSame(seen, ['before', 'done', 'stopping', 'stop'])
  }
})

t.test('shutdown starts synchronously if no layer has anything to flush', async (t) => {
  const { peer, seen } = await withLayer(undefined)
  const stopped = peer.stop()
  t.strictSame(seen, ['before', 'stopping'])
  t.throws(() => peer.set('key', 1), { code: 'ERR_STOPPED' })
  await stopped
})

t.test('timeoutMS covers both flushing the layers and leaving the cluster', async (t) => {
  const { sim, peer, seen } = await withLayer(60_000)
  sim.partition([0], [1])
  peer.set('key', 'value')
  const began = sim.now()
  await t.rejects(peer.stop({ timeoutMS: 700 }), { code: 'ERR_TIMEOUT' })
  t.equal(Math.round((sim.now() - began) / 10) * 10, 700)
  t.strictSame(seen, ['before', 'stopping', 'stop'])
})

t.test("the peer still has time to leave the cluster if a layer's flush exceeds timeoutMS", async (t) => {
  const { peer } = await withLayer(60_000)
  const stopped = peer.stop({ timeoutMS: 700 })
  await t.resolves(stopped)
})

t.test('start() during shutdown stops waiting for the layers and restarts the peer', async (t) => {
  const { sim, peer, seen } = await withLayer(60_000)
  void peer.stop()
  peer.start()
  await sim.run(15_000)
  t.strictSame(seen, ['before', 'stopping', 'stop'])
  t.strictSame(sim.peers[1]!.livePeers(), [peer.name])
})

t.test('after a shutdown times out, a later start() and stop() do not reject with the old error', async (t) => {
  const { peer } = await cutOff()
  await t.rejects(peer.stop({ timeoutMS: 700 }), { code: 'ERR_TIMEOUT' })
  void peer.start().stop()
  await t.resolves(peer.stop({ timeoutMS: 700 }))
})
