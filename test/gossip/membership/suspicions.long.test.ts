import t from 'tap'
import { Simulation } from '../../../simulation/index.js'
import { present, loadRelease } from '../../../simulation/release.js'
import { previousRelease, releasedPackage } from '../../fixtures/release.js'
import { dropsOf, from, isWhole, refuseAll } from '../fixtures/refusals.js'

/** Creates a cluster in which peers 0, 1 and 2 run the previous release. */
const formed = async (): Promise<Simulation> => {
  const release = await loadRelease(await releasedPackage())
  const sim = new Simulation({ peers: 8, releaseOf: (index) => (index < 3 ? release : present) })
  await sim.run(5_000)
  return sim
}

t.test(`in a mixed cluster with ${previousRelease.version}, peers reject false death reports`, async (t) => {
  const sim = await formed()
  const drops = dropsOf(sim, [4, 5, 6, 7], [1, 2, 4, 5, 6, 7])
  refuseAll(sim, [0, 3])
  await sim.run(2_000)
  sim.heal()
  await sim.run(8_000)
  t.strictSame(drops, [])
  t.strictSame(new Set(sim.peers.map((peer) => peer.livePeers().length)), new Set([7]))
  t.strictSame(sim.violations, [])
})

t.test(
  `in a mixed cluster with ${previousRelease.version}, survivors immediately detect a crash on either release`,
  async (t) => {
    const sim = await formed()
    const drops = dropsOf(sim, [1, 2, 4, 5, 6, 7], [0, 3])
    for (const victim of [0, 3]) {
      sim.crash(victim)
      await sim.run(50)
      t.equal(drops.splice(0).length, 6)
      await sim.run(2_000)
    }
  },
)

t.test('healthy peers do not declare each other dead when traffic for 4 of 128 peers is delayed twice', async (t) => {
  const sim = new Simulation({ peers: 128 })
  await sim.run(15_000)
  const drops = dropsOf(sim, from(4, sim))
  for (let round = 0; round < 2; round++) {
    for (const sick of [0, 1, 2, 3]) {
      for (const other of sim.peers.keys()) {
        sim.network.clog(sick, other, 8_000)
        sim.network.clog(other, sick, 8_000)
      }
    }
    await sim.run(9_000)
  }
  t.strictSame([drops, sim.violations], [[], []])
  t.ok(isWhole(sim))
})
