import t from 'tap'
import type { Telepathine } from '../../../lib/telepathine.js'
import { Simulation } from '../../../simulation/simulation.js'

/** Creates a cluster and lets its peers join, then collects the reasons that they report in `peer:stop` events. */
async function formed(peers: number, seed = 1, loss = 0): Promise<{ sim: Simulation; reasons: string[] }> {
  const sim = new Simulation({ peers, seed, loss })
  const reasons: string[] = []
  await sim.run(3_000)
  for (const peer of sim.peers) peer.on('peer:stop', (_, reason) => reasons.push(reason))
  return { sim, reasons }
}

function burst(peer: Telepathine): void {
  for (let i = 0; i < 250; i++) {
    peer.set(`key ${i}`, 'x'.repeat(1_000))
    peer.map('map').set(`key ${i}`, 'x'.repeat(1_000))
    peer.say('event', 'x'.repeat(1_000))
  }
  peer.counter('visits').add(5)
}

t.test('all live peers have the final keys, events, map entries and counters when stop() resolves', async (t) => {
  for (const loss of [0, 0.2]) {
    const { sim, reasons } = await formed(4, 1, loss)
    const [leaver, ...others] = sim.peers as [Telepathine, ...Telepathine[]]
    const heard = others.map(() => 0)
    others.forEach((peer, i) => peer.hear('event', () => void (heard[i] = (heard[i] ?? 0) + 1)))
    burst(leaver)
    await leaver.stop({ timeoutMS: 5_000 })
    const held = others.map((peer, i) => [
      peer.getRemoteKeys(leaver.name).length,
      heard[i],
      peer.map('map').size,
      peer.counter('visits').value,
    ])
    t.strictSame(
      held,
      others.map(() => [250, 250, 250, 5]),
      `with loss ${loss}`,
    )
    t.strictSame(reasons, ['left', 'left', 'left'])
    t.strictSame(sim.violations, [])
  }
})

t.test('peers that stop together are all reported as having left', async (t) => {
  for (let seed = 1; seed <= 3; seed++) {
    const { sim, reasons } = await formed(12, seed, 0.05)
    await Promise.all(sim.peers.slice(0, 8).map((peer) => peer.stop()))
    await sim.run(5_000)
    t.strictSame(reasons, Array(8 * 4).fill('left'), `seed ${seed}`)
  }
})

t.test('peers that all stop together do not wait for each other, even right after startup', async (t) => {
  for (const ranMs of [1, 5, 200, 3_000]) {
    let longestMs = 0
    for (let seed = 1; seed <= 10; seed++) {
      const sim = new Simulation({ peers: 4, seed, latencyMs: [0.1, 10] })
      await sim.run(ranMs)
      for (const peer of sim.peers) peer.map('map').set(peer.name, 1)
      const beganAt = sim.now()
      await Promise.all(sim.peers.map((peer) => peer.stop()))
      longestMs = Math.max(longestMs, sim.now() - beganAt)
    }
    t.ok(longestMs < 500, `${longestMs} ms, after a run of ${ranMs} ms`)
  }
})

t.test('a peer that stops before it has joined hands off its writes to its seeds', async (t) => {
  const { sim } = await formed(3)
  const script = await sim.add().ready()
  script.map('map').set('key', 'value')
  await script.stop()
  t.strictSame(
    sim.peers.slice(0, 3).map((peer) => peer.map('map').get('key')),
    ['value', 'value', 'value'],
  )
})

t.test('stop() waits for the only other peer to recover from a stall, even if it is declared dead', async (t) => {
  const { sim } = await formed(2)
  const [leaver, other] = sim.peers as [Telepathine, Telepathine]
  sim.pause(1, 6_000)
  burst(leaver)
  await leaver.stop({ timeoutMS: 10_000 })
  t.equal(other.getRemoteKeys(leaver.name).length, 250)
})

t.test('stop() does not wait the full timeout for a failed peer if another peer has the writes', async (t) => {
  for (const silent of [false, true]) {
    const { sim } = await formed(4)
    const began = sim.now()
    sim.crash(3, { silent })
    sim.peers[0]?.set('key', 'value')
    await sim.peers[0]?.stop({ timeoutMS: 60_000 })
    t.ok(sim.now() - began < (silent ? 7_000 : 300), `${sim.now() - began} ms`)
  }
})

t.test('a stopping peer with no new writes waits at most a second for a silent peer', async (t) => {
  const { sim } = await formed(2)
  sim.peers[0]?.set('key', 'value')
  await sim.run(2_000)
  const began = sim.now()
  sim.crash(1, { silent: true })
  await sim.peers[0]?.stop({ timeoutMS: 60_000 })
  t.ok(sim.now() - began <= 1_010, `${sim.now() - began} ms`)
})

t.test('a simulated crash resolves a pending stop() immediately', async (t) => {
  const { sim } = await formed(2)
  sim.pause(1, 5_000)
  sim.peers[0]?.set('key', 'value')
  const stopped = sim.peers[0]?.stop()
  await sim.run(10)
  sim.restart(0)
  const began = sim.now()
  await stopped
  t.equal(sim.now(), began)
})

t.test('the maxEventBytes limit never drops an event before it has been sent', async (t) => {
  const sim = new Simulation({ peers: 2, options: { maxEventBytes: 100_000 } })
  await sim.run(1_000)
  let heard = 0
  sim.peers[1]?.hear('event', () => heard++)
  for (let i = 0; i < 600; i++) sim.peers[0]?.say('event', 'x'.repeat(1_000))
  await sim.peers[0]?.stop({ timeoutMS: 5_000 })
  t.equal(heard, 600)
})

t.test('stop() times out if all other peers are unresponsive, but not if their ports are closed', async (t) => {
  for (const silent of [true, false]) {
    const { sim } = await formed(3)
    for (const index of [1, 2]) sim.crash(index, { silent })
    await sim.run(10_000)
    const began = sim.now()
    sim.peers[0]?.set('key', 'value')
    const code = await sim.peers[0]?.stop({ timeoutMS: 60_000 }).catch((error: { code: string }) => error.code)
    t.strictSame([code, sim.now() - began <= 1_010], [silent ? 'ERR_TIMEOUT' : undefined, true])
  }
})

t.test('a stopping seed waits until a peer that has just joined has its writes', async (t) => {
  const sim = new Simulation({ peers: 1 })
  await sim.run(6_000)
  const [seed, late] = [sim.peers[0] as Telepathine, sim.add()]
  sim.network.link(1, 0, { latencyMs: [20, 20] })
  late.once('peer:start', () => {
    seed.set('key', 'value')
    seed.map('m').set('key', 'value')
    void seed.stop()
  })
  await sim.run(2_000)
  t.strictSame([late.getRemote(seed.name, 'key'), late.map('m').get('key')], ['value', 'value'])
})
