import t from 'tap'
import { Simulation } from '../../../simulation/index.js'
import { long } from '../../fixtures/long.js'
import { isWhole } from '../fixtures/refusals.js'

/** Splits a cluster in halves for ten seconds, in which each peer writes. Returns what the healing costs each peer. */
async function healingBytes(peers: number): Promise<number> {
  const sim = new Simulation({ peers })
  await sim.run(4_000)
  sim.partition([...sim.peers.keys()].filter((index) => index % 2 === 0))
  await sim.run(10_000)
  for (const peer of sim.peers) peer.set('load', 1)
  await sim.run(500)
  const before = sim.stats().bytes
  sim.heal()
  await sim.run(5_000)
  if (!isWhole(sim) || sim.differences().length + sim.violations.length > 0) throw new Error('it has not healed')
  return (sim.stats().bytes - before) / peers
}

long('the healing of a partition costs each peer no more than in proportion to the peers', async (t) => {
  const [small, large] = [await healingBytes(16), await healingBytes(48)]
  t.ok(large < 4 * small && large < 100_000, `${Math.round(small)} and ${Math.round(large)} bytes`)
})
