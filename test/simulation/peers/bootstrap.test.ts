import t from 'tap'
import { BarePeer } from '../../../simulation/peers/bare-peer.js'
import { encodeBootstrapMessage } from '../../../simulation/peers/bootstrap.js'
import { peerNameForIndex } from '../../../simulation/world/machine.js'
import { World } from '../../../simulation/world/world.js'
import { defaultConfig } from '../../../lib/gossip/config.js'

t.test('peers that receive the bootstrap message form a working cluster', async (t) => {
  const world = new World({ seed: 1 })
  const peers = Array.from({ length: 30 }, () => new BarePeer(world, []))
  for (const peer of peers) peer.start()
  world.run(100)
  t.ok(
    peers.every((peer) => peer.live().length === 0),
    'no peer knows another',
  )
  const newPeers = peers.map(({ name, gossip }) => ({ name, incarnation: gossip.view.incarnation }))
  const message = encodeBootstrapMessage(newPeers, defaultConfig)
  for (const peer of peers.slice(1)) peer.transport?.receiveFrame(message, peerNameForIndex(0))
  peers[0]?.transport?.receiveFrame(encodeBootstrapMessage(newPeers.toReversed(), defaultConfig), peerNameForIndex(29))
  t.ok(
    peers.every((peer) => peer.live().length === peers.length - 1),
    'each peer knows all others',
  )
  t.ok(
    peers.every((peer) => peer.live().every((other) => peer.view(other)?.maxVersion === 2)),
    'each peer has the opening of every other log: the metadata and the capabilities',
  )
  world.run(3_000)
  peers[3]?.set('key', Uint8Array.of(7))
  world.run(1_000)
  for (const peer of peers) t.strictSame([...(peer.read(peerNameForIndex(3), 'key')?.value ?? [])], [7])
})

t.test('rejects an empty list of peers', async (t) => {
  t.throws(() => encodeBootstrapMessage([], defaultConfig), RangeError)
})
