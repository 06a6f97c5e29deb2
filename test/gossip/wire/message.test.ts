import t from 'tap'
import { maxCounter, Reader, Writer } from '../../../lib/gossip/wire/bytes.js'
import { clusterTag, Message, readHeader, readName, writeHeader } from '../../../lib/gossip/wire/message.js'

const tag = clusterTag('telepathine')
const sender = { name: '127.0.0.1:9000', incarnation: 1_800_000_000_000, beat: 300 }

const header = (change: (bytes: Uint8Array) => void = () => undefined, from = sender): Reader => {
  const writer = new Writer()
  writeHeader(writer, Message.delta, tag, from)
  const bytes = writer.take()
  change(bytes)
  return new Reader(bytes)
}

t.test('a header round-trips and uses the expected number of bytes', async (t) => {
  const reader = header()
  t.equal(reader.left, 11 + 15 + 6 + 2)
  t.same(readHeader(reader, tag), { kind: Message.delta, ...sender })
  t.equal(reader.left, 0)
})

t.test('the leading header bytes and the message kind numbers never change', async (t) => {
  t.same(header().source.slice(0, 3), Uint8Array.of(0x74, 1, 4))
  t.same(Object.values(Message), [1, 2, 3, 4, 5, 6, 7, 8, 9, 10])
})

t.test('readHeader() reports whether a message is from another protocol, version or cluster', async (t) => {
  const noMessage = { code: 'protocol', reason: 'not a message' }
  const foreign = { code: 'cluster', reason: 'another cluster' }
  t.strictSame(
    readHeader(
      header((bytes) => (bytes[0] = 0x75)),
      tag,
    ),
    noMessage,
  )
  t.strictSame(readHeader(new Reader(new Uint8Array(10)), tag), noMessage)
  t.strictSame(readHeader(new Reader(new Uint8Array(0)), tag), noMessage)
  t.strictSame(readHeader(new Reader(header().source, 0, 10), tag), noMessage, 'too short')
  t.strictSame(
    readHeader(
      header((bytes) => (bytes[1] = 2)),
      tag,
    ),
    { code: 'cluster', reason: 'another version' },
  )
  t.strictSame(readHeader(header(), clusterTag('another')), foreign)
  t.strictSame(
    readHeader(
      header((bytes) => (bytes[10]! ^= 1)),
      tag,
    ),
    foreign,
  )
})

t.test('a malformed header is rejected', async (t) => {
  const refused = (reader: Reader, message: string): void => {
    t.throws(() => readHeader(reader, tag), { name: 'Malformed', message })
  }
  const whole = header().source
  for (let length = 11; length < whole.length; length++) refused(new Reader(whole, 0, length), 'truncated message')
  refused(header(undefined, { ...sender, name: 'nobody' }), 'not a peer name')
  refused(header(undefined, { ...sender, name: `${'a'.repeat(300)}:1` }), 'over the limit')
  refused(header(undefined, { ...sender, incarnation: maxCounter + 1 }), 'number too large')
  refused(header(undefined, { ...sender, beat: maxCounter + 1 }), 'number too large')
})

t.test('different cluster names produce different header tags', async (t) => {
  const tags = new Set(['', 'a', 'b', 'telepathine', 'Telepathine'].map((cluster) => clusterTag(cluster).join()))
  t.equal(tags.size, 5)
})

t.test('readName() decodes a valid peer name', async (t) => {
  const writer = new Writer()
  writer.text('[::1]:9000')
  t.equal(readName(new Reader(writer.take())), '[::1]:9000')
})
