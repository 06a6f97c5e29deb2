/** Tests that `joined()` waits for the whole initial sync on a link that other traffic competes for. */
import t from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import type { Simulation } from '../../../simulation/index.js'
import { formed, range, runUntil, throttle } from '../../gossip/fixtures/narrow.js'

const text = (bytes: number): string => 'x'.repeat(bytes)

async function writeKeys(sim: Simulation, count = 100): Promise<void> {
  for (const i of range(count)) sim.peers[0]!.set(`k${i}`, text(1_000))
  await sim.run(1_000)
}

/** Returns how many keys of the first peer `peer` has when `joined()` resolves, or the error if it rejects. */
async function join(sim: Simulation, peer: Telepathine): Promise<unknown> {
  let outcome: unknown
  peer.joined().then(
    () => (outcome = peer.getRemoteKeys(sim.peers[0]!.name).length),
    (error: unknown) => (outcome = error),
  )
  await runUntil(sim, () => outcome !== undefined, 600_000)
  return outcome
}

function addThrottled(sim: Simulation, bytesPerSecond = 125_000): Telepathine {
  const peer = sim.add()
  throttle(sim, [sim.peers.length - 1], bytesPerSecond)
  return peer
}

t.test('joined() waits for keys that are queued behind 300 departed peers', async (t) => {
  const sim = await formed(t, { peers: 3 })
  for (let i = 0; i < 300; i++) {
    const client = sim.add()
    client.set('role', text(100))
    await join(sim, client)
    await client.stop()
  }
  await writeKeys(sim)
  t.equal(await join(sim, addThrottled(sim)), 100)
})

t.test("joined() waits for keys that compete with other peers' events", async (t) => {
  for (let seed = 1; seed <= 5; seed++) {
    const sim = await formed(t, { peers: 5, seed, latencyMs: [18, 22] })
    await writeKeys(sim)
    for (const sender of sim.peers.slice(1)) sender.every(32, () => sender.say('tick', text(1_000)))
    t.equal(await join(sim, addThrottled(sim)), 100, `seed ${seed}`)
  }
})

t.test('joined() does not time out during a sync that takes longer than its limit', async (t) => {
  const sim = await formed(t, { peers: 2 })
  await writeKeys(sim, 2_500)
  const startedAt = sim.now()
  t.equal(await join(sim, addThrottled(sim, 20_000)), 2_500)
  t.ok(sim.now() - startedAt > 100_000)
})

t.test('joined() does not time out while the sync is queued behind an upload of earlier writes', async (t) => {
  const sim = await formed(t, { peers: 3 })
  await writeKeys(sim)
  const peer = addThrottled(sim, 10_000)
  for (const i of range(1_500)) peer.set(`own${i}`, text(2_000))
  const startedAt = sim.now()
  t.equal(await join(sim, peer), 100)
  t.ok(sim.now() - startedAt > 100_000)
})
