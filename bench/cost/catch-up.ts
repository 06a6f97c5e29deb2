/**
 * Measures the traffic of a peer that catches up over a low-bandwidth link. Loopback has no bandwidth limit, so each of
 * the two versions being compared runs this in its own simulator.
 */
import { subscribe } from 'node:diagnostics_channel'
import type { GossipMessage } from '../../lib/diagnostics.js'
import type { Telepathine } from '../../lib/index.js'
import type { Simulation } from '../../simulation/index.js'
import type { WorkloadCluster } from './probe/workload-cluster.js'
import { checkConsistent, checkMembers, createSimulation } from './simulated.js'
import type { Counts } from './workload.js'

const clusterSize = 6
const keysPerWriter = 600
const value = 'v'.repeat(1_000)
const linkBytesPerSecond = 250_000
/**
 * The duration of each setup phase. It is long enough to form the cluster, detect the partition, or propagate the keys.
 */
const phaseDurationMs = 8_000
/** The rate below which the link is considered idle. Heartbeats and digests stay far below it. */
const idleBytesPerSecond = linkBytesPerSecond / 20
/** Timeout for the catch-up. Transferring the keys over the link takes 12 s. */
const maxCatchUpSeconds = 300

/**
 * Partitions one peer while the others write 3 MB of keys, and counts the bytes that it receives after it reconnects.
 */
export async function measureCatchUp(cluster: WorkloadCluster): Promise<Counts> {
  const sim = await createSimulation(cluster, { peers: clusterSize })
  const [reader, ...writers] = sim.peers as [Telepathine, ...Telepathine[]]
  await sim.run(phaseDurationMs)
  checkMembers(sim, 'before the cut', () => true)

  sim.partition([0])
  await sim.run(phaseDurationMs)
  checkMembers(sim, 'during the cut', (i, j) => i !== 0 && j !== 0)
  for (const writer of writers) for (let i = 0; i < keysPerWriter; i++) writer.set(`key${i}`, value)
  await sim.run(phaseDurationMs)

  sim.heal()
  sim.network.throttle(0, { sendBytesPerSecond: linkBytesPerSecond, receiveBytesPerSecond: linkBytesPerSecond })
  const countMissing = (): number =>
    writers.reduce((sum, { name }) => sum + keysPerWriter - reader.getRemoteKeys(name).length, 0)
  const bytes = await receiveAll(sim, reader, countMissing)
  checkConsistent(sim)
  return { bytes }
}

/**
 * Counts received bytes until the reader has every key and the link is idle, because duplicates can still be in flight
 * after the copy is complete.
 */
async function receiveAll(sim: Simulation, reader: Telepathine, countMissing: () => number): Promise<number> {
  let bytes = 0
  subscribe('telepathine:message:received', (message) => {
    const { self, bytes: received } = message as GossipMessage
    if (self === reader.name) bytes += received
  })
  for (let second = 0; second < maxCatchUpSeconds; second++) {
    const before = bytes
    await sim.run(1_000)
    if (bytes - before < idleBytesPerSecond && countMissing() === 0) return bytes
  }
  throw new Error(
    `the catch-up must end within ${maxCatchUpSeconds} s, got ${countMissing()} missing keys, ${bytes} bytes`,
  )
}
