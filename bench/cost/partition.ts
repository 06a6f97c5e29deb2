/** A partition and its healing. Loopback cannot be split, so each package runs them in its own simulator. */
import { subscribe } from 'node:diagnostics_channel'
import type { LinkDownMessage } from '../../lib/diagnostics.js'
import type { WorkloadCluster } from './probe/workload-cluster.js'
import { checkConsistent, checkMembers, createSimulation } from './simulated.js'
import type { Counts } from './workload.js'

const formingMs = 8_000
/** The split and the healing are each counted for this time. */
const phaseMs = 10_000

/** Splits a cluster in halves, in which each peer writes a key. The counts are means for one peer. */
export async function partition(cluster: WorkloadCluster, size: number): Promise<Counts> {
  const sim = await createSimulation(cluster, { peers: size, loss: 0.01 })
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
  checkConsistent(sim)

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
