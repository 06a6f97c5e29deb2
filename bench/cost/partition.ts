/**
 * Measures the traffic during a network partition and while the cluster recovers from it. Loopback can't be
 * partitioned, so each of the two versions being compared runs this in its own simulator.
 */
import { subscribe } from 'node:diagnostics_channel'
import type { LinkDownMessage } from '../../lib/diagnostics.js'
import type { WorkloadCluster } from './probe/workload-cluster.js'
import { checkConsistent, checkMembers, createSimulation } from './simulated.js'
import type { Counts } from './workload.js'

const clusterFormationMs = 8_000
/** How long traffic is measured during the partition, and again after it has ended. */
const phaseDurationMs = 10_000

/**
 * Splits a cluster into two halves, has each peer write a key, and heals the partition. Returns the mean counts per
 * peer.
 */
export async function measurePartition(cluster: WorkloadCluster, size: number): Promise<Counts> {
  const sim = await createSimulation(cluster, { peers: size, loss: 0.01 })
  const connections = countConnections()
  const runPhase = async (): Promise<{ bytes: number; connections: number }> => {
    const [bytesBefore, connectionsBefore] = [sim.stats().bytes, connections()]
    await sim.run(phaseDurationMs)
    return { bytes: (sim.stats().bytes - bytesBefore) / size, connections: (connections() - connectionsBefore) / size }
  }

  await sim.run(clusterFormationMs)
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

/** Returns a function that reports the number of connections so far, including failed attempts. */
function countConnections(): () => number {
  let count = 0
  // Both ends report each connection, so count half for each.
  subscribe('telepathine:link:up', () => void (count += 0.5))
  subscribe('telepathine:link:down', (message) => {
    if ((message as LinkDownMessage).how !== 'closed') count++
  })
  return () => count
}
