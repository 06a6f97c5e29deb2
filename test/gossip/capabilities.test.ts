import t from 'tap'
import { Reader, Writer } from '../../lib/gossip/wire/bytes.js'
import {
  Capabilities,
  capabilitiesKey,
  encodeCapabilities,
  localCapabilities,
  versions,
} from '../../lib/gossip/capabilities.js'
import { defaultConfig } from '../../lib/gossip/config.js'
import { Kind, reservedKey } from '../../lib/gossip/state/entry.js'
import { Expiry } from '../../lib/gossip/state/expiry.js'
import { LocalKeyLog } from '../../lib/gossip/state/local-key-log.js'
import { clusterTag, writeHeader } from '../../lib/gossip/wire/message.js'
import { skipRecords } from '../../lib/gossip/wire/records.js'
import { systemKey } from '../../lib/peer/names.js'
import { Cluster, type Peer } from './fixtures/cluster.js'
import { bytesOf, textOf } from './fixtures/members.js'

const announcing = (...names: string[]): { capabilities: Capabilities } => ({
  capabilities: new Capabilities(encodeCapabilities(versions, names)),
})

t.test('capabilities round-trip through encoding and decoding', async (t) => {
  const { capabilities } = announcing('one', 'two')
  t.same([...capabilities.additions], ['one', 'two'])
})

t.test("unknown fields in a later release's capabilities are ignored", async (t) => {
  const writer = new Writer()
  writer.varint(6)
  for (let i = 0; i < 6; i++) for (const version of [1, i + 1]) writer.varint(version)
  writer.text('one')
  t.same([...new Capabilities(writer.take()).additions], ['one'])
})

t.test('malformed capabilities decode to an empty set of protocol extensions, without throwing', async (t) => {
  for (const bytes of [[], [255], [1, 1], [0, 200, 1], [200, 200, 200, 200, 200, 200, 200, 200, 200]]) {
    t.equal(new Capabilities(Uint8Array.from(bytes)).additions.size, 0)
  }
})

t.test('the announcement is hidden from the application', async (t) => {
  const cluster = new Cluster()
  const [a, b, c] = [cluster.add(), cluster.add(), cluster.add()] as const
  a.start(1)
  a.set('key', 'value')
  for (const peer of [b, c]) peer.start(1, [a])
  cluster.until(() => cluster.isWhole(), 5_000)
  t.same(b.keys(a), ['key'], 'the announcement is not among the keys')
  t.same(
    b.reported('set').map(({ key }) => key),
    ['key'],
    'nor among the notices',
  )
})

const listener = {
  changed: () => undefined,
  removed: () => undefined,
  expired: () => undefined,
  event: () => undefined,
  eventsMissed: () => undefined,
  peerEntry: () => undefined,
}
const spaceOf = (): LocalKeyLog => new LocalKeyLog('a:1', defaultConfig, new Expiry(), listener)

/** Encodes two records, the first of a kind that only a later release knows. */
function laterRecords(): Uint8Array {
  const writer = new Writer()
  for (const [kind, key, value] of [
    [9, 'k', 'later'],
    [Kind.set, 'known', 'now'],
  ] as const) {
    writer.u8(kind)
    writer.varint(1)
    writer.text(key)
    writer.bytes(bytesOf(value))
  }
  writer.u8(0xff)
  return writer.take()
}

t.test('an entry of an unknown kind is stored under a reserved key and relayed unchanged', async (t) => {
  const [relay, behind] = [spaceOf(), spaceOf()]
  const reader = new Reader(laterRecords())
  relay.readRecords(reader, 0, 0)
  t.equal(reader.unknown, 1)
  t.equal(relay.maxVersion, 2)
  const writer = new Writer()
  t.equal(relay.writeRecords(writer, 0, 1_000, false, 0), 2)
  behind.readRecords(new Reader(writer.take()), 0, 0)
  for (const space of [relay, behind]) {
    const entry = space.get(reservedKey(9, 'k'), 0)
    t.equal(entry && textOf(entry.chunk!.bytes.subarray(entry.offset, entry.offset + entry.length)), 'later')
    t.ok(space.get('known', 0))
  }
})

t.test('skipRecords() skips entries of unknown kinds', async (t) => {
  const reader = new Reader(laterRecords())
  skipRecords(reader, defaultConfig)
  t.equal(reader.left, 0)
  t.equal(reader.unknown, 1)
})

t.test('messages and sections of unknown kinds are counted in the stats instead of being rejected', async (t) => {
  const cluster = Cluster.formed(2)
  const [a, b] = cluster.peers as [Peer, Peer]
  const message = (kind: number, body: (writer: Writer) => void): Uint8Array => {
    const writer = new Writer()
    const sender = { name: a.name, incarnation: 1, beat: 1_000 }
    writeHeader(writer, kind as 5, clusterTag(defaultConfig.cluster), sender)
    body(writer)
    return writer.take()
  }
  b.receive(
    message(77, (writer) => writer.text('whatever')),
    'stream',
    a.name,
  )
  b.receive(
    message(5, (writer) => {
      for (const byte of [0, 0, 0, 0, 0, 2]) writer.u8(byte)
      writer.text('a section of another kind')
      writer.u8(0)
    }),
    'stream',
    a.name,
  )
  t.equal(b.gossip.view.stats.unknown, 2)
  t.same(b.reported('rejected'), [])
})

t.test('this release announces the extensions that peers check for, under a system key', async (t) => {
  t.equal(systemKey('v'), capabilitiesKey)
  t.same([...localCapabilities.additions], ['pulls', 'v2', 'snapshots'])
})
