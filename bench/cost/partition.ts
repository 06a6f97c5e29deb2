/** A partition and its healing. Loopback cannot be split, so each package runs them in its own simulator. */
import { subscribe } from 'node:diagnostics_channel'
import type { LinkDownMessage } from '../../lib/diagnostics.js'
import type { Simulation } from '../../simulation/index.js'
import type { Stage } from './probe/stage.js'
import type { Counts } from './workload.js'

const formingMs = 8_000
/** The split and the healing are each counted for this time. */
const phaseMs = 10_000

/** Splits a cluster in halves, in which each peer writes a key. The counts are means for one peer. */
export async function partition(stage: Stage, size: number): Promise<Counts> {
  const { Simulation } = await stage.loadSimulation()
  // A flag of V8 seeds `Math.random`.
  const sim = new Simulation({ peers: size, seed: Math.floor(Math.random() * 2 ** 31), loss: 0.01 })
  const connections = countConnections()
  const runPhase = async (): Promise<{ bytes: number; connections: number }> => {
    const [bytesBefore, connectionsBefore] = [sim.stats().bytes, connections()]
    await sim.run(phaseMs)
    return { bytes: (sim.stats().bytes - bytesBefore) / size, connections: (connections() - connectionsBefore) / size }
  }

  await sim.run(formingMs)
  checkMembers(sim, 'before the split', () => true)

  sim.partition([...sim.peers.keys()].filter((i) => i % 2 === 0))
  const split = await runPhase()
  checkMembers(sim, 'during the split', (i, j) => i % 2 === j % 2)

  for (const peer of sim.peers) peer.set('load', 1)
  await sim.run(500)
  sim.heal()
  const healing = await runPhase()
  checkMembers(sim, 'after the healing', () => true)
  const [fault] = [...sim.differences(), ...sim.violations.map(({ invariant, found }) => `${invariant}: ${found}`)]
  if (fault !== undefined) throw new Error(`the healed cluster must be consistent, got ${fault}`)

  return {
    'bytes, split': split.bytes,
    'connections, split': split.connections,
    'bytes, healing': healing.bytes,
    'connections, healing': healing.connections,
  }
}

/** Returns a function that reads the connections so far, failed dials included. */
function countConnections(): () => number {
  let count = 0
  // Both ends report a connection.
  subscribe('telepathine:link:up', () => void (count += 0.5))
  subscribe('telepathine:link:down', (message) => {
    if ((message as LinkDownMessage).how !== 'closed') count++
  })
  return () => count
}

/** Throws unless each peer lists exactly the peers that it reaches. A cluster that does nothing would look cheap. */
function checkMembers({ peers }: Simulation, when: string, reaches: (i: number, j: number) => boolean): void {
  for (const [i, peer] of peers.entries()) {
    const live = new Set(peer.livePeers())
    const wrong = peers.find(({ name }, j) => j !== i && live.has(name) !== reaches(i, j))
    if (wrong === undefined) continue
    throw new Error(`${peer.name} must ${live.has(wrong.name) ? 'not list' : 'list'} ${wrong.name} as alive ${when}`)
  }
}
