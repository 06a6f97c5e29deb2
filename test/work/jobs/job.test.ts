import t from 'tap'
import {
  decodeJob,
  decodeStoredValue,
  encodeJob,
  type JobRecord,
  keyedToken,
  newToken,
} from '../../../lib/work/jobs/job.js'
import { Form } from '../../../lib/work/wire/payload.js'

t.test('each token is unique and has 24 letters, digits, - and _', (t) => {
  const tokens = new Set(Array.from({ length: 5_000 }, () => newToken(1)))
  t.equal(tokens.size, 5_000)
  for (const token of tokens) if (!/^[\w-]{24}$/.test(token)) t.fail(token)
  t.end()
})

t.test('a token is random after its time', (t) => {
  const ends = Array.from({ length: 2_000 }, () => newToken(7).slice(8))
  for (let at = 0; at < 16; at++) {
    // each of 64 digits has been at each place: the chance that one is missing is below 1e-10
    t.equal(new Set(ends.map((end) => end[at])).size, 64, `place ${at}`)
  }
  t.end()
})

t.test('tokens sort by their time', (t) => {
  const times = [0, 1, 63, 64, 4_095, 4_096, 1_800_000_000_000, 1_800_000_000_001, 2_000_000_000_000]
  const tokens = times.map((time) => newToken(time))
  t.strictSame(
    tokens.toSorted((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b))),
    tokens,
  )
  t.end()
})

t.test('a key of a service always has the same token', (t) => {
  t.match(keyedToken('invoice', '42'), /^[\w-]{24}$/)
  t.equal(keyedToken('invoice', '42'), keyedToken('invoice', '42'))
  t.not(keyedToken('invoice', '42'), keyedToken('invoice4', '2'))
  t.end()
})

t.test('a large buffer has its memory for itself when it comes out of a record', (t) => {
  const numbers = new Float32Array(20_000).fill(0.5)
  const input = { form: Form.bytes, bytes: Buffer.from(numbers.buffer), blob: undefined }
  const times = { backoffMs: 1, expiresAt: Infinity, enqueuedAt: 1 }
  const stored = encodeJob({ from: 'a:1', key: undefined, attempts: 1, ...times, trace: undefined, input })
  const value = decodeStoredValue((decodeJob(stored) as JobRecord).input, undefined) as Uint8Array
  t.equal(value.buffer.byteLength, numbers.byteLength)
  t.end()
})
