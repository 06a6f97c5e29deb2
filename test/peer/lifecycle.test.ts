import t from 'tap'
import type { Telepathine } from '../../lib/telepathine.js'
import { Simulation } from '../../simulation/simulation.js'

t.test('a drain that a plain stop has ended does not stop the next incarnation', async (t) => {
  const sim = new Simulation({ peers: 2 })
  await sim.run(2_000)
  const [peer, other] = sim.peers as [Telepathine, Telepathine]
  const drained = peer.stop({ drainMS: 60_000 })
  void peer.stop()
  peer.start()
  await sim.run(2_000)
  await drained
  t.equal(await peer.ready(), peer)
  t.strictSame(other.livePeers(), [peer.name])
})
