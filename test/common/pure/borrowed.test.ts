import t from 'tap'
import { type BorrowedBytes, asTransientBytes } from '../../../lib/common/pure/borrowed.js'
import { Writer } from '../../../lib/gossip/wire/bytes.js'
import { decodeValue, encodeValue, toOwnedBytes } from '../../../lib/common/codec/values.js'
import { overrideChecks } from '../../fixtures/checks.js'

const isOverwritten = (bytes: BorrowedBytes): boolean => Array.from(bytes).every((byte) => byte === 0xc1)
const values = [{ a: 1 }, 'x'.repeat(100), 'x'.repeat(3_000)]

t.test("in self-check mode, encodeValue()'s result is overwritten by the next call or after an await", async (t) => {
  overrideChecks(t, true)
  for (const value of values) {
    // @ts-expect-error borrowed bytes cannot be kept as owned ones
    const first: Uint8Array = encodeValue(value, 10_000)
    const second = encodeValue(value, 10_000)
    t.ok(isOverwritten(first))
    t.strictSame(decodeValue(second), value)
    await Promise.resolve()
    t.ok(isOverwritten(second))
  }
})

t.test('in self-check mode, the bytes returned by Writer.lend() are overwritten by its next call', async (t) => {
  overrideChecks(t, true)
  const writer = new Writer()
  writer.text('a longer text')
  const first = writer.lend()
  writer.u8(7)
  t.strictSame(Array.from(writer.lend()), [7])
  t.ok(isOverwritten(first))
})

for (const isOn of [false, true]) {
  for (const maxScratchBytes of [1_024, 8_192, 1 << 20]) {
    t.test(`toOwnedBytes() results stay valid (self-checks: ${isOn}, buffer: ${maxScratchBytes} B)`, async (t) => {
      overrideChecks(t, isOn, { maxScratchBytes })
      const all = [...values, 'y'.repeat(3_000), 'z'.repeat(20_000), 'w'.repeat(20_000), 1]
      const owned = all.map((value) => toOwnedBytes(encodeValue(value, 30_000)))
      await Promise.resolve()
      t.strictSame(
        owned.map((bytes) => decodeValue(bytes)),
        all,
      )
    })
  }
}

t.test('a decoded value shares no memory with its encoded bytes', async (t) => {
  const value = [Buffer.from('abc'), Uint8Array.of(1), Float64Array.of(1.5), Uint8Array.of(2).buffer]
  const bytes = encodeValue(value, 1_000)
  const [decoded, expected] = [decodeValue(bytes), decodeValue(toOwnedBytes(bytes))]
  asTransientBytes(bytes).fill(0)
  t.strictSame(decoded, expected)
})
