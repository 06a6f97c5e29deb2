/** Tests how a peer handles pull requests that a well-behaved receiver would never send. */
import t from 'tap'
import { updateChecksum, initialChecksum } from '../../../lib/common/pure/hash.js'
import { maxWindowBytes } from '../../../lib/gossip/bulk/window.js'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { getIdentity } from '../../../lib/gossip/identity.js'
import { Reader, Writer } from '../../../lib/gossip/wire/bytes.js'
import { writeUnknownEntry } from '../../../lib/gossip/wire/digest.js'
import { clusterTag, Message, readHeader, writeHeader } from '../../../lib/gossip/wire/message.js'
import { maxListedLogs, readPullPartHeader } from '../../../lib/gossip/wire/pull.js'
import { Cluster } from '../fixtures/cluster.js'

const tag = clusterTag(defaultConfig.cluster)
const stranger = '10.9.9.9:9000'

/** Creates a lone peer that has values of the given sizes. */
function source(sizes: readonly number[]) {
  const cluster = new Cluster({ maxStateBytes: 64 << 20 })
  const peer = cluster.add().start(1)
  const { gossip } = peer
  for (const [i, size] of sizes.entries()) peer.set(`k${i}`, 'x'.repeat(size))
  /**
   * Sends the peer a pull request for its own log, and returns the parts of the response. The connection never applies
   * backpressure.
   */
  const pull = ({ bytes = 16_384, from = 2, held = 0, logs = 1, via = 'stream' as 'stream' | 'datagram' }) => {
    const writer = new Writer()
    writeHeader(writer, Message.pull, tag, { name: stranger, incarnation: 1, beat: 1 })
    for (const number of [1, bytes, held, logs]) writer.varint(number)
    writer.u48(getIdentity(peer.name, 1).id)
    for (const number of [from, 0]) writer.varint(number)
    for (let i = 1; i < logs; i++) writeUnknownEntry(writer, i)
    const message = writer.take()
    writer.raw(message)
    if (via === 'datagram') writer.u32(updateChecksum(initialChecksum, message) >>> 0)
    gossip.receive(writer.take(), via, stranger, cluster.now)
    const parts: { offset: number; bytes: number }[] = []
    for (let before = -1; parts.length > before;) {
      before = parts.length
      gossip.tick(cluster.now)
      for (const send of gossip.takeEffects().sends) {
        const reader = new Reader(Buffer.concat(send.parts))
        const header = readHeader(reader, tag)
        if ('kind' in header && header.kind === Message.part)
          parts.push({ ...readPullPartHeader(reader), bytes: reader.left })
      }
      gossip.connections.backlog(stranger, 0, cluster.now)
    }
    return { parts, bytes: parts.reduce((sum, part) => sum + part.bytes, 0) }
  }
  return { cluster, gossip, pull }
}

t.test('the size of a pull response is capped, however many bytes are requested', async (t) => {
  const { bytes } = source(Array.from({ length: 24 }, () => 1e6)).pull({ bytes: 2 ** 48 })
  t.ok(bytes >= maxWindowBytes - 4_096 && bytes < maxWindowBytes + 1.1e6, `${bytes} bytes`)
})

t.test('ignores a pull sent by datagram, and rejects a pull that lists too many logs', async (t) => {
  const { gossip, pull } = source([10_000])
  t.equal(pull({ via: 'datagram' }).parts.length, 0)
  t.equal(gossip.view.stats.rejected, 0)
  t.equal(pull({ logs: maxListedLogs + 1 }).parts.length, 0)
  t.equal(gossip.view.stats.rejected, 1)
  t.ok(pull({ logs: maxListedLogs }).bytes > 10_000)
})

t.test('a pull request for one byte of a large value is served one 16 KiB part', async (t) => {
  t.equal(source([1e6]).pull({ bytes: 1 }).bytes, 16_384)
})

t.test('a transfer resumes only if the next pull arrives in time with the right offset and version', async (t) => {
  const { cluster, pull } = source([1e6])
  const offsetOf = (request: Parameters<typeof pull>[0]): number | undefined => pull(request).parts[0]?.offset
  t.equal(offsetOf({}), 0)
  t.equal(offsetOf({ held: 16_384 }), 16_384)
  t.equal(offsetOf({ held: 5 }), 0, 'another number of bytes')
  t.equal(offsetOf({ held: 16_384, from: 1 }), 0, 'another version')
  t.equal(offsetOf({}), 0)
  cluster.run(16_000)
  t.equal(offsetOf({ held: 16_384 }), 0, 'too late')
})
