/** A catch-up on a narrow link. Loopback has no limit of bandwidth, so each package runs it in its own simulator. */
import { subscribe } from 'node:diagnostics_channel'
import type { GossipMessage } from '../../lib/diagnostics.js'
import type { Telepathine } from '../../lib/index.js'
import type { Simulation } from '../../simulation/index.js'
import type { Stage } from './probe/stage.js'
import { checkConsistent, checkMembers, simulate } from './simulated.js'
import type { Counts } from './workload.js'

const size = 6
const keysOfWriter = 600
const value = 'v'.repeat(1_000)
const linkBytesPerSecond = 250_000
/** Long enough to form the cluster, to notice the cut, and to spread the keys. */
const phaseMs = 8_000
/** Heartbeats and digests stay far below this rate. */
const idleBytesPerSecond = linkBytesPerSecond / 20
/** The link needs 12 s for the keys. */
const catchUpSecondsMax = 300

/** Cuts one peer off while the others write 3 MB of keys. Counts the bytes that it receives after its return. */
export async function catchUp(stage: Stage): Promise<Counts> {
  const sim = await simulate(stage, { peers: size })
  const [reader, ...writers] = sim.peers as [Telepathine, ...Telepathine[]]
  await sim.run(phaseMs)
  checkMembers(sim, 'before the cut', () => true)

  sim.partition([0])
  await sim.run(phaseMs)
  checkMembers(sim, 'during the cut', (i, j) => i !== 0 && j !== 0)
  for (const writer of writers) for (let i = 0; i < keysOfWriter; i++) writer.set(`key${i}`, value)
  await sim.run(phaseMs)

  sim.heal()
  sim.network.throttle(0, { sendBytesPerSecond: linkBytesPerSecond, receiveBytesPerSecond: linkBytesPerSecond })
  const lacking = (): number =>
    writers.reduce((sum, { name }) => sum + keysOfWriter - reader.getRemoteKeys(name).length, 0)
  const bytes = await receiveAll(sim, reader, lacking)
  checkConsistent(sim)
  return { bytes }
}

/** Repeats can still be on their way when the copy is complete, so the count ends only when the link is idle too. */
async function receiveAll(sim: Simulation, reader: Telepathine, lacking: () => number): Promise<number> {
  let bytes = 0
  subscribe('telepathine:message:received', (message) => {
    const { self, bytes: received } = message as GossipMessage
    if (self === reader.name) bytes += received
  })
  for (let second = 0; second < catchUpSecondsMax; second++) {
    const before = bytes
    await sim.run(1_000)
    if (bytes - before < idleBytesPerSecond && lacking() === 0) return bytes
  }
  throw new Error(`the catch-up must end within ${catchUpSecondsMax} s, got ${lacking()} missing keys, ${bytes} bytes`)
}
