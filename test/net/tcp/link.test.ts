import t from 'tap'
import { defaultLimits } from '../../../lib/net/limits.js'
import { PeerLink } from '../../../lib/net/tcp/link.js'
import { emptyTraffic } from '../../../lib/net/transport.js'

t.test('hasDrained() returns true once, and only if the backlog had reached the high-water mark', async (t) => {
  const { highWaterBytes } = defaultLimits
  for (let bytes = highWaterBytes - 10; bytes < highWaterBytes + 2; bytes++) {
    const link = new PeerLink('10.0.0.1:9000', defaultLimits, emptyTraffic())
    link.add([new Uint8Array(bytes)])
    const wasHigh = link.backlogBytes >= highWaterBytes
    link.discardFrames()
    t.equal(link.hasDrained(), wasHigh, `after a frame of ${bytes} bytes`)
    t.notOk(link.hasDrained(), 'once')
  }
})
