import fc from 'fast-check'
import t from 'tap'
import {
  createCountMessage,
  createFrameHeader,
  toWireIncarnation,
  messageHeaderBytes,
  MessageKind,
  readFrameHeader,
  readMessages,
  readSerials,
  readU32,
  RejectionReason,
  rejectionBytes,
  createRejectionMessage,
  createSerialListMessages,
} from '../../../lib/work/wire/frame.js'
import { assertProperty } from '../../fixtures/holds.js'

t.test('a frame header holds the sender and receiver incarnations, and invalid headers are rejected', async (t) => {
  t.strictSame(readFrameHeader(createFrameHeader(5, 0)), { sender: 5, receiver: 0 })
  for (const bad of [
    [],
    [0x77],
    [0x74, 1, 0, 0, 0, 1, 0, 0, 0, 0],
    [0x77, 2, 0, 0, 0, 1, 0, 0, 0, 0],
    [0x77, 1, 0, 0, 0, 0, 0, 0, 0, 0],
  ]) {
    t.equal(readFrameHeader(Uint8Array.from(bad)), undefined)
  }
})

t.test('an incarnation shortened to 32 bits is never 0, and consecutive incarnations stay distinct', async (t) => {
  t.ok(toWireIncarnation(0) > 0 && toWireIncarnation(2 ** 47) < 2 ** 32)
  t.not(toWireIncarnation(1_700_000_000_000), toWireIncarnation(1_700_000_000_001))
})

t.test('32-bit counts and call serial numbers survive an encode and decode round trip', async (t) => {
  const count = createCountMessage(MessageKind.credit, 5, 2 ** 32 - 1)
  t.equal(readU32(count, messageHeaderBytes), 2 ** 32 - 1)
  const refusal = createRejectionMessage(1, { sequence: 2, inflight: 3 }, RejectionReason.busy, 1e12)
  t.equal(refusal.length, messageHeaderBytes + rejectionBytes)
  const calls = Array.from({ length: 10_000 }, (_, i) => ({ serial: 2 ** 32 - 1 - i }))
  const messages = createSerialListMessages(MessageKind.verifyRunning, calls)
  t.equal(messages.length, 2)
  const serials = messages.flatMap((message) => readSerials(message, messageHeaderBytes, message.length))
  t.strictSame(
    serials,
    calls.map(({ serial }) => serial),
  )
  t.strictSame(createSerialListMessages(MessageKind.verifyRunning, []), [])
})

t.test('parsing arbitrary bytes never throws or yields a message that extends past the frame', async () => {
  assertProperty(
    fc.property(fc.uint8Array({ maxLength: 100 }), (tail) => {
      const bytes = Buffer.concat([createFrameHeader(1, 1), tail])
      readMessages(bytes, ({ at, end }) => {
        if (at > end || end > bytes.length) throw new Error('beyond the end')
        return true
      })
      return true
    }),
    2_000,
  )
})
