import fc from 'fast-check'
import t from 'tap'
import {
  decodeCount,
  decodeHandshake,
  decodePacket,
  encodeCount,
  encodeHeader,
  encodeHandshake,
  frameKinds,
  parseMessageOffsets,
} from '../../lib/netcluster/packet.js'
import { encodeValue } from '../../lib/common/codec/values.js'
import { assertProperty } from '../fixtures/holds.js'

function message(channel: string, event: string, data: unknown, broadcast = false): Uint8Array {
  const head = encodeHeader(channel, event, broadcast)
  return Buffer.concat([head, Buffer.from(encodeValue(data, 1 << 20))])
}

t.test('a message survives an encode and decode round trip', async (t) => {
  for (const data of [undefined, null, 0, 'text', { a: [1, { b: true }] }, new Date(5), Buffer.from('bytes'), 7n]) {
    t.same(decodePacket(message('A', 'log', data)), { channel: 'A', broadcast: false, event: 'log', data })
  }
  t.match(decodePacket(message('ü', 'ö:*', 1, true)), { channel: 'ü', broadcast: true, event: 'ö:*' })
  t.equal(message('A', 'log', 'TESTE').length, 5 + 1 + 3 + 6)
})

t.test('a packet serializes to the same JSON as in the original netcluster package', async (t) => {
  const printed = '{"channel":"A","broadcast":false,"event":"log","data":"TESTE"}'
  t.equal(JSON.stringify(decodePacket(message('A', 'log', 'TESTE'))), printed)
})

t.test('rejects malformed messages', async (t) => {
  const whole = message('A', 'log', 'TESTE')
  for (let length = 0; length < whole.length; length++) {
    t.throws(() => decodePacket(whole.subarray(0, length)), { code: 'ERR_VALUE' }, `cut to ${length}`)
  }
  t.equal(parseMessageOffsets(Buffer.of(frameKinds.message, 0, 0, 0, 1, 65, 0xc0)), undefined, 'no channel')
  t.equal(parseMessageOffsets(Buffer.of(frameKinds.message, 0, 1, 65, 0, 0, 0xc0)), undefined, 'no event')
  t.equal(parseMessageOffsets(Buffer.of(frameKinds.message, 2, 1, 65, 0, 1, 65, 0xc0)), undefined, 'unknown flags')
  assertProperty(
    fc.property(fc.uint8Array({ maxLength: 40 }), (bytes) => {
      bytes[0] = frameKinds.message
      try {
        decodePacket(bytes)
        return true
      } catch (error) {
        return (error as { code?: string }).code === 'ERR_VALUE'
      }
    }),
  )
})

t.test('decodes handshake frames and acknowledgment counts, and ignores malformed ones', async (t) => {
  t.strictSame(decodeHandshake(frameKinds.hello, encodeHandshake(frameKinds.hello, { a: 1 })), { a: 1 })
  t.equal(decodeHandshake(frameKinds.welcome, encodeHandshake(frameKinds.hello, { a: 1 })), undefined)
  t.equal(decodeHandshake(frameKinds.hello, Buffer.from([frameKinds.hello, 0x7b])), undefined)
  t.equal(decodeHandshake(frameKinds.hello, Buffer.from([frameKinds.hello, 0x37])), undefined)
  t.equal(decodeCount(encodeCount(frameKinds.acknowledged, 4_000_000_000)), 4_000_000_000)
  t.equal(decodeCount(Buffer.of(frameKinds.acknowledged, 1)), 0)
})
