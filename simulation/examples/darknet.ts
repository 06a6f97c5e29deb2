// A closed cluster: only peers with the network key can join or read anything.
//
//   node --import tsx simulation/examples/darknet.ts
//
// The option `network` encrypts all traffic: datagrams with AES-256-GCM, connections with TLS 1.3. The key itself is
// never sent. This script creates a new one. Usually it comes from `telepathine keygen`, by a file or the environment.
import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { Telepathine } from '../../lib/index.js'

const network = randomBytes(32).toString('base64url')

// Two peers with the key.
const a = await new Telepathine(0, [], { network }).start().ready()
const b = await new Telepathine(0, [a.name], { network }).start().ready()

// a reports rejected peers, but not each of their attempts.
const reasons: string[] = []
a.on('peer:rejected', ({ address, reason }) => {
  console.log(`a turned away ${address}: ${reason}`)
  reasons.push(reason)
})

// One peer with another key, and one without any. Both know the address of a.
const wrong = new Telepathine(0, [a.name], { network: randomBytes(32).toString('base64url') }).start()
const none = new Telepathine(0, [a.name]).start()

// A rejected peer learns only the reason.
wrong.on('peer:rejected', ({ reason }) => console.log(`wrong key: ${reason}`))

a.set('secret', 'the treasure is under the third stone')
none.set('bait', 'let me in')

await until(() => b.getRemote(a.name, 'secret') !== undefined && a.livePeers().length > 0 && wrong.rejections > 0)
for (const reason of ['no network key in common', 'speaks openly, without a key']) {
  await until(() => reasons.includes(reason))
}
for (const [who, peer] of [
  ['b', b],
  ['wrong key', wrong],
  ['no key', none],
] as const) {
  console.log(`${who} sees ${peer.livePeers().length} and reads ${peer.getRemote(a.name, 'secret')}`)
}
console.log(`a sees ${a.livePeers().length} and reads ${a.getRemote(none.name, 'bait')} where no key is`)

// Keys can be replaced without downtime. First all peers accept the new key too, then they encrypt with it, and at
// last they drop the old one.
const next = randomBytes(32).toString('base64url')
for (const keys of [[network, next], [next, network], next]) for (const peer of [a, b]) peer.rekey(keys)
a.set('secret', 'it is under the fourth')

b.know('secret', async (_peer, value) => {
  console.log(`b, by the new key, reads ${value}`)
  // The peer without a key warns that its bait has reached no other peer.
  for (const peer of [a, b, wrong, none]) await peer.stop()
})

async function until(condition: () => boolean): Promise<void> {
  while (!condition()) await sleep(10)
}
