import fc from 'fast-check'
import t from 'tap'
import {
  writeAttemptFields,
  CallFlag,
  type CallHeader,
  createCallMessage,
  readCall,
  maxTraceBytes,
} from '../../../lib/work/wire/call-message.js'
import {
  createFrameHeader,
  messageHeaderBytes,
  MessageKind,
  allocateMessage,
  readMessages,
} from '../../../lib/work/wire/frame.js'
import { assertProperty } from '../../fixtures/holds.js'

t.test('a call message survives an encode and decode round trip for any attempt number', async (t) => {
  const text = fc.string({ minLength: 1, maxLength: 40, unit: 'grapheme' })
  assertProperty(
    fc.property(
      text,
      fc.option(text, { nil: undefined }),
      fc.uint8Array({ maxLength: 300 }),
      fc.nat(2 ** 32 - 1),
      fc.integer({ min: 1, max: 255 }),
      fc.option(fc.nat(1e6), { nil: Infinity }),
      fc.option(fc.uint8Array({ maxLength: maxTraceBytes }), { nil: undefined }),
      (service, key, input, serial, attempt, budgetMs, trace) => {
        const { stream, keyed, traced } = CallFlag
        const flags = stream | (key === undefined ? 0 : keyed) | (trace === undefined ? 0 : traced)
        const keyBytes = key === undefined ? key : Buffer.from(key)
        const message = createCallMessage(flags, Buffer.from(service), keyBytes, input, trace)
        writeAttemptFields(message, serial, attempt, budgetMs)
        const bytes = Buffer.concat([createFrameHeader(7, 9), message, allocateMessage(MessageKind.cancel, 3, 0)])
        const seen: unknown[] = []
        const isWell = readMessages(bytes, ({ kind, serial: of, at, end }) => {
          const head = kind === MessageKind.call ? readCall(bytes, at, end) : undefined
          seen.push([kind, of, head && { ...head, inputAt: 0 }, head && [...bytes.subarray(head.inputAt, end)]])
          return true
        })
        const sentMs = budgetMs === Infinity ? 0 : Math.max(1, budgetMs)
        t.strictSame(seen, [
          [MessageKind.call, serial, { flags, attempt, budgetMs: sentMs, service, key, trace, inputAt: 0 }, [...input]],
          [MessageKind.cancel, 3, undefined, undefined],
        ])
        return isWell
      },
    ),
    50,
  )
})

t.test('a call message with an oversized trace context is rejected as malformed', async (t) => {
  const read = (bytes: number): CallHeader | undefined => {
    const message = createCallMessage(CallFlag.traced, Buffer.from('s'), undefined, undefined, new Uint8Array(bytes))
    return readCall(message, messageHeaderBytes, message.length)
  }
  t.equal(read(maxTraceBytes)?.trace?.length, maxTraceBytes)
  t.equal(read(maxTraceBytes + 1), undefined)
})

t.test('decoding arbitrary bytes never throws or returns an input offset outside the message', async () => {
  assertProperty(
    fc.property(fc.uint8Array({ maxLength: 100 }), (bytes) => {
      const head = readCall(Buffer.from(bytes), 0, bytes.length)
      return head === undefined || head.inputAt <= bytes.length
    }),
    2_000,
  )
})

t.test('a timeout that exceeds 32 bits is sent as no timeout, so the worker does not abort early', async (t) => {
  const message = createCallMessage(0, Buffer.from('a'), undefined, undefined)
  writeAttemptFields(message, 1, 1, 2 ** 32 + 5)
  t.equal(readCall(message, 8, message.length)?.budgetMs, 0)
})
