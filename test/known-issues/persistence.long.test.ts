import t from 'tap'
import { Simulation } from '../../simulation/index.js'
import { fill } from '../maps/fixtures/persistent.js'

/**
 * Restarts three peers, and interrupts the first while it sends its 1,000 saved keys. Returns what the second peer has
 * when `joined()` resolves, and its number of keys once the first is back.
 */
async function coldStart(fault: 'crash' | 'stall', { isSavedEverywhere = false, emptyPeersStartLast = false } = {}) {
  const sim = new Simulation({ peers: 3, options: { persistShared: 'data' } })
  await sim.run(1_000)
  if (!isSavedEverywhere) for (const peer of sim.peers.slice(1)) await peer.stop()
  fill(sim.peers[0]!, 1_000)
  await sim.run(1_000)
  for (const peer of sim.peers) await peer.stop()

  sim.network.throttle(0, { sendBytesPerSecond: 200_000 })
  sim.restart(0)
  if (emptyPeersStartLast) await sim.run(10_000)
  const peer = sim.restart(1)
  sim.restart(2)
  const joined = peer.joined().then(() => ({ hasAllKeys: peer.map('m').size === 1_000, isComplete: peer.isComplete }))
  await sim.run(500)
  if (fault === 'crash') sim.crash(0)
  else sim.pause(0, 10_000)
  await sim.run(20_000)
  if (fault === 'crash') sim.restart(0)
  await sim.run(30_000)
  return { ...(await joined), finalSize: peer.map('m').size }
}

t.test('known issue: Incomplete cold start', async (t) => {
  for (const fault of ['crash', 'stall'] as const) {
    t.strictSame(
      await coldStart(fault),
      { hasAllKeys: false, isComplete: true, finalSize: 1_000 },
      `after a ${fault}, isComplete is true although keys are missing until their source returns`,
    )
    t.strictSame(
      await coldStart(fault, { isSavedEverywhere: true }),
      { hasAllKeys: true, isComplete: true, finalSize: 1_000 },
      'no keys are missing if every peer has saved them',
    )
    t.strictSame(
      await coldStart(fault, { emptyPeersStartLast: true }),
      { hasAllKeys: true, isComplete: true, finalSize: 1_000 },
      'joined() waits for the missing keys on a peer that starts last',
    )
  }
})
