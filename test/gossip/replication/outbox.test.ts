import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { thresholds } from '../../../lib/common/pure/thresholds.js'
import type { Send } from '../../../lib/gossip/effects.js'
import type { Member } from '../../../lib/gossip/membership/member.js'
import { Message, readHeader } from '../../../lib/gossip/wire/message.js'
import { createMessageReader, Outbox } from '../../../lib/gossip/replication/outbox.js'
import { encryptionOverheadBytes } from '../../../lib/net/auth/seal.js'
import { assertProperty } from '../../fixtures/holds.js'
import { Home, nameOf } from '../fixtures/members.js'

class Office {
  readonly home: Home
  readonly outbox: Outbox
  readonly member: Member

  constructor(udp = true) {
    this.home = new Home({ udp })
    this.outbox = new Outbox(this.home.config, this.home.memberList, this.home.effects)
    this.member = this.home.memberList.getOrAdd(nameOf(1), 1, 0, undefined, 0) as Member
  }

  /** Sends a message of the given size, and returns whether it went by datagram or stream. */
  send(bytes: number): Send['via'] | undefined {
    this.outbox.send('news', this.member, [new Uint8Array(bytes)])
    return this.sent()?.via
  }

  sent(): { via: Send['via']; bytes: Uint8Array } | undefined {
    const [send] = this.home.effects.take().sends
    return send && { via: send.via, bytes: new Uint8Array(Buffer.concat(send.parts)) }
  }
}

t.test('small messages are sent as datagrams, large ones over connections', async (t) => {
  const office = new Office()
  t.equal(office.send(office.outbox.maxDatagramBytes), 'datagram')
  t.equal(office.send(office.outbox.maxDatagramBytes + 1), 'stream')
  t.equal(new Office(false).send(10), 'stream')
})

t.test('the largest datagram fills an MTU of 1,280, including encryption and IPv6 and UDP headers', async (t) => {
  const office = new Office()
  office.outbox.send('news', office.member, [new Uint8Array(office.outbox.maxDatagramBytes)])
  t.equal(office.sent()!.bytes.length + encryptionOverheadBytes + 40 + 8, 1_280)
})

t.test('small messages fall back to TCP after three datagrams get no response, until UDP recovers', async (t) => {
  const office = new Office()
  for (const _ of [1, 2, 3]) {
    t.equal(office.send(10), 'datagram')
    office.outbox.recordDatagramRequest(office.member)
  }
  t.equal(office.send(10), 'stream')
  office.outbox.recordDatagramResponse(office.member, 5_000)
  t.equal(office.send(10), 'datagram')
  t.equal(office.member.connection.datagramResponseAt, 5_000)
})

t.test('bytes sent over a connection are added to its backlog, but datagrams are not', async (t) => {
  const office = new Office()
  office.outbox.stream('repair', nameOf(1), [new Uint8Array(thresholds.highWaterMarkBytes - 21), new Uint8Array(20)])
  office.outbox.datagram('repair', nameOf(1), [new Uint8Array(100)])
  office.outbox.stream('repair', 'stranger:1', [new Uint8Array(100)])
  t.notOk(office.member.connection.isCongested, 'one byte short')
  office.outbox.stream('repair', nameOf(1), [new Uint8Array(1)])
  t.ok(office.member.connection.isCongested)
})

t.test('a message header identifies its sender', async (t) => {
  const { home, outbox } = new Office()
  home.memberList.self.beat = 7
  const reader = createMessageReader(outbox.startMessage(Message.digest).take(), 'stream')
  t.same(reader && readHeader(reader, outbox.tag), { kind: Message.digest, name: nameOf(0), incarnation: 1, beat: 7 })
})

t.test('a datagram decodes unchanged, and is rejected if any byte is modified', async () => {
  const { home, outbox } = new Office()
  const body = fc.uint8Array({ minLength: 1, maxLength: 200 })
  assertProperty(
    fc.property(body, fc.nat(10), fc.nat(), fc.integer({ min: 1, max: 255 }), (body, cut, place, change) => {
      outbox.datagram('news', nameOf(1), [body.subarray(0, cut), body.subarray(cut)])
      const bytes = new Uint8Array(Buffer.concat(home.effects.take().sends[0]?.parts ?? []))
      const reader = createMessageReader(bytes, 'datagram')
      assert.deepEqual(reader?.source.slice(reader.at, reader.end), body)
      bytes[place % bytes.length]! ^= change
      assert.equal(createMessageReader(bytes, 'datagram'), undefined)
    }),
  )
})

t.test('a datagram that is too short to contain a checksum is rejected', async (t) => {
  for (const length of [0, 1, 3]) t.equal(createMessageReader(new Uint8Array(length), 'datagram'), undefined)
})
