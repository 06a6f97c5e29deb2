import t from 'tap'
import type { Telepathine } from '../../../lib/telepathine.js'
import { DeathCounter } from '../../../simulation/scenarios/death-counter.js'
import { Simulation } from '../../../simulation/simulation.js'

/**
 * Starts four peers, and counts how often they declare each other dead. The first peer is treated as the faulty one.
 */
async function counted(): Promise<{ sim: Simulation; drops: DeathCounter }> {
  const sim = new Simulation({ peers: 4 })
  await sim.run(2_000)
  return { sim, drops: new DeathCounter(sim, sim.peers[0] as Telepathine) }
}

async function isolate(sim: Simulation, index: number): Promise<void> {
  sim.partition([index])
  await sim.run(10_000)
  sim.heal()
  await sim.run(10_000)
}

t.test('counts each recovery of the faulty peer as a flap, and records when it was first declared dead', async (t) => {
  const { sim, drops } = await counted()
  await isolate(sim, 0)
  await isolate(sim, 0)
  const { droppedMs, ...counts } = drops.sickPeerStats()
  t.ok(Number(droppedMs) > 1_000 && Number(droppedMs) < 10_000, `dropped after ${droppedMs} ms`)
  t.strictSame(counts, { droppedBy: 3, flaps: 2 })
  t.strictSame(drops.healthyPeerStats(), { falseDeaths: 0, falseDeathsAtSick: 6 })
})

t.test('counts deaths reported by the faulty peer separately from those reported by healthy peers', async (t) => {
  const { sim, drops } = await counted()
  sim.crash(1)
  await sim.run(10_000)
  t.strictSame(drops.sickPeerStats(), { droppedMs: null, droppedBy: 0, flaps: 0 })
  t.strictSame(drops.healthyPeerStats(), { falseDeaths: 2, falseDeathsAtSick: 1 })
})
