import t from 'tap'
import { Simulation } from '../../../simulation/index.js'
import { seeded } from '../../fixtures/long.js'
import { Cluster } from '../fixtures/cluster.js'
import { dropsOf, from, isWhole } from '../fixtures/refusals.js'

/** Drops all that is sent to the first peer. */
function deafen(sim: Simulation): void {
  for (const other of from(1, sim)) sim.network.cut(other, 0)
}

for (const peers of [2, 4, 12]) {
  seeded(`one of ${peers} peers that receives nothing is dropped once, and returns`, 8, async (t, seed) => {
    const sim = new Simulation({ peers, seed, loss: 0.01 })
    await sim.run(4_000)
    const healthy = from(1, sim)
    const [drops, falseDrops] = [dropsOf(sim, healthy, [0]), dropsOf(sim, healthy)]
    const once = healthy.map((observer) => `${observer} dropped 0`).toSorted()
    deafen(sim)
    await sim.run(10_000)
    t.strictSame(drops.toSorted(), once, 'within ten seconds')
    await sim.run(20_000)
    sim.heal()
    await sim.run(5_000)
    t.ok(isWhole(sim))
    t.strictSame([drops.toSorted(), falseDrops, sim.violations], [once, [], []])
  })
}

for (const peers of [2, 6]) {
  seeded(`one of ${peers} peers stays a member while all others are blocked`, 8, async (t, seed) => {
    const sim = new Simulation({ peers, seed })
    await sim.run(4_000)
    const drops = dropsOf(sim, from(1, sim), [0])
    for (const blockedMs of [1_900, 3_000, 4_400, 30_000]) {
      for (const other of from(1, sim)) sim.pause(other, blockedMs)
      await sim.run(blockedMs + 700)
      t.ok(isWhole(sim), `soon after ${blockedMs} ms`)
      await sim.run(5_000)
    }
    t.strictSame([drops, sim.violations], [[], []])
  })
}

t.test('a peer that is alone goes on counting its heartbeats', async (t) => {
  const cluster = new Cluster()
  const { gossip, name } = cluster.add().start(1)
  cluster.run(10_000)
  const beat = gossip.peer(name)!.beat
  t.ok(beat >= 19 && beat <= 22, `${beat} in ten seconds`)
})
