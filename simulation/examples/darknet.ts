// A private cluster, in which only peers with the network key can join or read anything.
//
// ```sh
// node --import tsx simulation/examples/darknet.ts
// ```
//
// The `network` option encrypts datagrams with AES-256-GCM and connections with TLS 1.3. The key itself is never sent.
// This script generates a new key, but you would normally create one with `telepathine keygen` and load it from a file
// or an environment variable.
import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { Telepathine } from '../../lib/index.js'

const network = randomBytes(32).toString('base64url')

// Two peers with the key.
const a = await new Telepathine(0, [], { network }).start().ready()
const b = await new Telepathine(0, [a.name], { network }).start().ready()

// Peer a reports the peers that it rejects, but not every connection attempt.
a.on('peer:rejected', ({ address, code, reason }) => console.log(`a turned away ${address}: ${reason} (${code})`))

// One peer has no key, and one has the wrong key. Both know a's address.
const none = new Telepathine(0, [a.name]).start()
const wrong = new Telepathine(0, [a.name], { network: randomBytes(32).toString('base64url') }).start()

// A rejected peer learns only the reason.
wrong.on('peer:rejected', ({ reason }) => console.log(`wrong key: ${reason}`))

a.set('secret', 'the treasure is under the third stone')
none.set('bait', 'let me in')

await until(() => b.getRemote(a.name, 'secret') !== undefined && a.livePeers().length > 0)
await until(() => wrong.rejections > 0 && none.rejections > 0)
for (const [who, peer] of [
  ['b', b],
  ['wrong key', wrong],
  ['no key', none],
] as const) {
  console.log(`${who} sees ${peer.livePeers().length} and reads ${peer.getRemote(a.name, 'secret')}`)
}
console.log(`a sees ${a.livePeers().length} and reads ${a.getRemote(none.name, 'bait')} where no key is`)

// Keys can be rotated without downtime. All peers first accept the new key, then encrypt with it, and finally drop the
// old one.
const next = randomBytes(32).toString('base64url')
for (const keys of [[network, next], [next, network], next]) for (const peer of [a, b]) peer.rekey(keys)
a.set('secret', 'it is under the fourth')

b.know('secret', async (_peer, value) => {
  console.log(`b, by the new key, reads ${value}`)
  // The peer without a key warns that its `bait` key never reached another peer.
  for (const peer of [a, b, wrong, none]) await peer.stop()
})

async function until(condition: () => boolean): Promise<void> {
  while (!condition()) await sleep(10)
}
