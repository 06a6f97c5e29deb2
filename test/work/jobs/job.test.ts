import t from 'tap'
import { decodeJob, decodeStoredValue, encodeJob, type JobRecord } from '../../../lib/work/jobs/job.js'
import { PayloadFormat } from '../../../lib/work/wire/payload.js'

t.test('a large buffer decoded from a job record has its own ArrayBuffer', (t) => {
  const numbers = new Float32Array(20_000).fill(0.5)
  const input = { format: PayloadFormat.bytes, bytes: Buffer.from(numbers.buffer), blob: undefined }
  const times = { expiresAt: Infinity, enqueuedAt: 1 }
  const settings = { attempts: 1, backoffMs: 1 }
  const stored = encodeJob({ from: 'a:1', key: undefined, settings, ...times, trace: undefined, input })
  const value = decodeStoredValue((decodeJob(stored) as JobRecord).input, undefined) as Uint8Array
  t.equal(value.buffer.byteLength, numbers.byteLength)
  t.end()
})
