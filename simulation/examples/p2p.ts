// Shared state: every peer has its own keys, and all others can read them.
//
//   node --import tsx simulation/examples/p2p.ts
//
// Set DEBUG=telepathine:* to see a log.
import { Telepathine } from '../../lib/index.js'

// The first peer. Usually each peer runs in its own process, often on its own machine.
const seed = new Telepathine(0).start()
await seed.ready()

// Start four more peers. Each only needs the address of one other peer, in this case the previous one.
const peers = [seed]
for (let i = 0; i < 4; i++) {
  const peer = new Telepathine(0, [peers.at(-1)!.name]).start()
  peers.push(await peer.ready())

  // Fires when any other peer sets any key.
  peer.on('set', (from, key, value) => console.log(`${peer.name} on set:     ${from} set ${key} = ${value}`))

  // Watches one key. In a pattern, `*` matches one colon-separated segment, and `**` matches any number of them.
  peer.know('somekey', (from, value) => console.log(`${peer.name} knows:      ${from} set somekey = ${value}`))

  // An expired key disappears from all peers.
  peer.on('key:expired', (owner, key) => console.log(`${peer.name} on expired: ${key} of ${owner}`))
}

// The last peer sets two keys. The second one expires after two seconds.
const writer = peers.pop()!
await Promise.all([...peers, writer].map((peer) => peer.joined()))
writer.set('somekey', 'somevalue')
writer.set('somekey2', 'for a while', Date.now() + 2_000)

// All other peers can read both keys.
await Promise.all(
  peers.map(
    (peer) =>
      new Promise((resolve) => {
        peer.know('somekey2', () => {
          const keys = peer.getRemoteKeys(writer.name)
          console.log(`${peer.name} reads ${peer.getRemote(writer.name, 'somekey')}, keys ${keys}`)
        })
        peer.once('key:expired', resolve)
      }),
  ),
)

for (const peer of [...peers, writer]) await peer.stop()
