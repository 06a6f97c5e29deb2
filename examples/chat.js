// A chat in a few lines. Run it in several shells on this machine, and type:
//
//   node examples/chat.js Anna
//
// The first one takes port 9000, and the others join through it. Between machines, give your address, that of
// another participant, and a shared key from `npx telepathine keygen`:
//
//   NETWORK_KEY=… ADDRESS=10.0.0.2 node examples/chat.js Anna 10.0.0.1:9000
import { createInterface } from 'node:readline'
import { Telepathine } from 'telepathine'

const [name = 'somebody', seed = ':9000'] = process.argv.slice(2)
const address = process.env.ADDRESS ?? '127.0.0.1'
const network = process.env.NETWORK_KEY // Required if ADDRESS isn't loopback.

const options = { address, network, cluster: 'chat', metadata: { name }, stopOnSignals: true }
const join = (port, seeds) => new Telepathine(port, seeds, options).start().ready()
const peer = await join(Number(seed.split(':').pop()), [seed]).catch(() => join(0, [seed]))
const names = new Map()
/** Control characters from others would command this terminal. */
const print = (text) => console.log(text.replaceAll(/\p{Cc}/gu, ' '))

console.log(`you are ${name}, at ${peer.name}`)
peer.on('peer:new', (who) => names.set(who.name, who.metadata?.name ?? who.name))
peer.on('peer:start', (who) => print(`* ${names.get(who)} is here`))
peer.on('peer:stop', (who) => print(`* ${names.get(who)} is gone`))
// lines live for a minute, so new participants also receive recent ones
peer.hear('line', (line, from) => print(`${names.get(from)}: ${line}`))

// input from a pipe may end before the others are known
await peer.joined()
const input = createInterface({ input: process.stdin })
input.on('line', (line) => {
  try {
    peer.say('line', line, 60_000)
  } catch (error) {
    console.error(`not sent: ${error.message}`)
  }
})
input.on('close', () => peer.stop())
