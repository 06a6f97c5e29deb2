import fc from 'fast-check'
import t from 'tap'
import { Malformed, Reader, Writer } from '../../../lib/gossip/wire/bytes.js'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { Gossip } from '../../../lib/gossip/gossip.js'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { EntryReader, EntryWriter } from '../../../lib/gossip/tables/stream.js'
import { BucketSet } from '../../../lib/gossip/tables/checksums.js'
import { VirtualSignatureProvider } from '../../../simulation/peers/signature-provider.js'
import { assertProperty } from '../../fixtures/holds.js'
import '../../fixtures/checks.js'
import { long } from '../../fixtures/long.js'

const name = '10.0.0.1:9000'

function peer(isSigned: boolean): Gossip {
  const gossip = new Gossip(defaultConfig, seededRandom(1), isSigned ? new VirtualSignatureProvider(name) : undefined)
  gossip.start(name, 1, 0)
  return gossip
}

function streamOf(gossip: Gossip): Uint8Array {
  const writer = new Writer()
  const all = new BucketSet(new Uint8Array(512).fill(0xff))
  new EntryWriter(gossip.tables, all, () => false).write(writer, 1e9, 50)
  return writer.take()
}

for (const isSigned of [false, true]) {
  const source = peer(isSigned)
  for (let i = 1; i <= 12; i++) {
    const record = i % 4 === 0 ? [0, 0, 0, 0, 0, 0, i, 1] : [0, 0, 0, 0, 0, 0, i, 0, i]
    const table = source.tables.open(i % 2 === 0 ? 'M' : 'C', 'größe')
    source.share(table, `ключ \ud800 ${i}`, Uint8Array.from(record), [undefined, 10, 1_000][i % 3], 0)
  }
  source.tick(50)
  const stream = streamOf(source)
  const signed = isSigned ? ', with proofs' : ''

  t.test(`a peer that receives all table entries ends up with the sender's checksum${signed}`, async (t) => {
    const { tables } = peer(isSigned)
    const reader = new EntryReader(tables, isSigned ? name : undefined)
    reader.read(new Reader(stream), 50)
    t.strictSame(
      [reader.merged, reader.checksums?.withDeletions],
      [11, tables.checksums.withDeletions],
      'one deletion has expired',
    )
  })

  long(`corrupted entries are either rejected, or merged in a form that can be relayed${signed}`, async () => {
    assertProperty(
      fc.property(fc.array(fc.tuple(fc.nat(stream.length - 1), fc.nat(255)), { maxLength: 4 }), (changes) => {
        const [bytes, receiver] = [stream.slice(), peer(isSigned)]
        for (const [at, byte] of changes) bytes[at] = byte
        try {
          new EntryReader(receiver.tables, isSigned ? name : undefined).read(new Reader(bytes), 50)
        } catch (error) {
          if (!(error instanceof Malformed)) throw error
        }
        receiver.tick(2_000)
        const passed = new Reader(streamOf(receiver))
        new EntryReader(peer(isSigned).tables, isSigned ? name : undefined).read(passed, 0)
      }),
      400,
    )
  })
}

t.test('a batch scans fewer skipped entries if their keys are long', async (t) => {
  const leftOutInBatch = (keyLength: number): number => {
    const source = peer(false)
    const table = source.tables.open('M', 'map')
    const record = Uint8Array.from([0, 0, 0, 0, 0, 0, 1, 0, 1])
    for (let i = 0; i < 1_000; i++) source.share(table, `${i}`.padEnd(keyLength), record, undefined, 0)
    let count = 0
    const all = new BucketSet(new Uint8Array(512).fill(0xff))
    new EntryWriter(source.tables, all, () => ++count > 0).write(new Writer(), 1e9, 0)
    return count
  }
  t.equal(leftOutInBatch(8), 1_000)
  t.ok(leftOutInBatch(1_000) < 300)
})
