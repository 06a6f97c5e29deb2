import t from 'tap'
import { toRejectionKind } from '../../lib/common/pure/rejection-cause.js'
import { inferRejectionCause } from '../../lib/host/custom-rejections.js'

t.test("a custom transport's rejection reasons are classified regardless of any names they quote", async (t) => {
  const reasons = {
    cluster: [
      'protocol version 2, not 1',
      'another cluster',
      'another version',
      'of cluster "connections", not "signup"',
    ],
    security: [
      'not sealed with a network key',
      'sealed with another network key, or for another cluster',
      'replayed',
      'speaks openly, without a key',
      'speaks TLS, and no key is set here',
      'speaks in the name of 10.0.0.1:9000',
      'not signed by 10.0.0.1:9000',
      'has our own name, 10.0.0.1:9000',
      'certificate refused: EXPIRED',
      'certificate of a former authority',
      'no network key in common',
    ],
    protocol: ['not a peer', 'not a peer: speaks HTTP', 'speaks HTTP', 'not a message', 'not a frame of work'],
    size: ['datagram of 9000 bytes, more than 1400', 'over the limit', 'frame of 99 bytes, more than 9'],
    slow: ['no hello within 5000 ms', 'half a frame for 20000 ms', 'slow to send its hello, and the limit was reached'],
    limit: ['more than 64 connections from 10.0.0.1', 'more than 1024 connections'],
    malformed: ['ends too early', 'unknown kind of message', 'not a peer name', 'malformed hello', 'anything else'],
  }
  for (const [kind, texts] of Object.entries(reasons)) {
    for (const reason of texts) t.equal(toRejectionKind(inferRejectionCause(reason)), kind, reason)
  }
})
