// Shows how to reach a peer when the address in its name doesn't work from everywhere.
//
// ```sh
// node --import tsx simulation/examples/wan.ts
// ```
//
// A peer behind a NAT router has the router's public address in its name. Peers behind the same router often can't use
// that address, because few routers support hairpinning. They translate it to the local address with `addressMap`.
//
// Here, 203.0.113.7 represents the public address. It is reserved for documentation, so b needs the map to reach a.
import { Telepathine } from '../../lib/index.js'

const wanAddress = '203.0.113.7'
const lanAddress = '127.0.0.1'

// Other peers connect to `address`, whereas the peer listens on `bind`.
const a = await new Telepathine(0, [], { address: wanAddress, bind: lanAddress }).start().ready()
const b = new Telepathine(0, [a.name], { addressMap: { [wanAddress]: lanAddress } })

a.know('x', (peer, value) => console.log('a knows that', peer, 'set x =', value, 'and sees', a.livePeers()))
b.know('x', (peer, value) => console.log('b knows that', peer, 'set x =', value, 'and sees', b.livePeers()))

a.set('x', 'from the WAN')
b.on('start', () => b.set('x', 'from the LAN'))
b.start()

await Promise.all([a, b].map((peer) => new Promise((resolve) => peer.know('x', resolve))))
await b.stop()
await a.stop()
