import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { ReplicationState } from '../../../lib/gossip/membership/member-state/replication-state.js'
import { maxCounter, Reader, Writer } from '../../../lib/gossip/wire/bytes.js'
import {
  maxEntryBytes,
  minEntryBytes,
  readEntries,
  readEntry,
  writeEntries,
  writeEntry,
  writeUnknownEntry,
} from '../../../lib/gossip/wire/digest.js'
import { assertProperty } from '../../fixtures/holds.js'
import { varintLength } from '../fixtures/varint.js'
import { nameOf, stranger } from '../fixtures/members.js'

t.test('a digest entry round-trips and stays within its size bounds', async () => {
  const counter = fc.oneof(fc.nat(300), fc.integer({ min: 0, max: maxCounter }), fc.constant(maxCounter))
  assertProperty(
    fc.property(fc.nat(500), counter, counter, fc.boolean(), fc.boolean(), (who, max, gc, incoming, alive) => {
      const member = stranger(nameOf(who))
      member.log.maxVersion = max
      member.log.gcVersion = gc
      if (!alive) member.state = 'dead'
      if (incoming) ReplicationState.expectEntries(member, 2_000)
      const writer = new Writer()
      writeEntry(writer, member, 1_000)
      const bytes = writer.take()
      assert.deepEqual(readEntry(new Reader(bytes)), { id: member.identity.id, max, gc, alive, incoming })
      assert.ok(bytes.length >= minEntryBytes && bytes.length <= maxEntryBytes)
      assert.equal(bytes.length, 6 + varintLength(max) + varintLength(gc * 4 + 3))
    }),
  )
})

t.test('the digest entry for an unknown log has version 0', async (t) => {
  const writer = new Writer()
  writeUnknownEntry(writer, 123_456)
  t.equal(writer.length, minEntryBytes)
  t.same(readEntry(new Reader(writer.take())), { id: 123_456, max: 0, gc: 0, alive: false, incoming: false })
})

t.test('a list of digest entries keeps its order', async (t) => {
  const members = Array.from({ length: 200 }, (_, i) => stranger(nameOf(i)))
  members.forEach((member, i) => (member.log.maxVersion = i))
  const writer = new Writer()
  writeEntries(writer, members, 0)
  const reader = new Reader(writer.take())
  t.same(
    readEntries(reader).map(({ id, max }) => [id, max]),
    members.map((member, i) => [member.identity.id, i]),
  )
  t.equal(reader.left, 0)
})

t.test('an entry count too large for the message is rejected before any entry is read', async (t) => {
  for (const count of [2, 1_000, Number.MAX_SAFE_INTEGER]) {
    const writer = new Writer()
    writer.varint(count)
    writer.raw(new Uint8Array(minEntryBytes))
    const reader = new Reader(writer.take())
    t.throws(() => readEntries(reader), { name: 'Malformed' })
    t.equal(reader.left, minEntryBytes)
  }
})

t.test('a version above the maximum counter value is rejected', async (t) => {
  const writer = new Writer()
  writer.u48(1)
  writer.varint(maxCounter + 1)
  writer.varint(0)
  t.throws(() => readEntry(new Reader(writer.take())), { name: 'Malformed', message: 'number too large' })
})
