// A worker of the thumbnail farm. `farm.js` starts some, and more can join at any time:
//
//   node examples/thumbnails/worker.js <port> <seed>
import { Telepathine } from 'telepathine'
import { Dispatcher } from 'telepathine/work'
import { decode, encode, shrink } from './png.js'

const [port = '0', ...seeds] = process.argv.slice(2)
const address = process.env.ADDRESS ?? '127.0.0.1'
const network = process.env.NETWORK_KEY // Required if ADDRESS isn't loopback.
const options = { address, network, cluster: 'thumbnails', stopOnSignals: { grace: 20_000 } }
const peer = await new Telepathine(Number(port), seeds, options).start().ready()
const work = new Dispatcher(peer)

// one picture at a time, because each needs a whole processor
work.serve('thumbnail', ({ picture, size }) => {
  return { bytes: encode(shrink(decode(picture), size)), by: peer.name }
}, { concurrency: 1 })

// A worker that farm.js has started also exits with it, when its channel to the farm disconnects.
const stop = () => peer.stop({ grace: 20_000 })
if (process.connected === false) await stop()
else process.once('disconnect', stop)
