import t from 'tap'
import { decodeDeadLetter, encodeDeadLetter } from '../../lib/queue/dead-letter.js'

t.test('dead letters round-trip through encoding, and truncated ones decode to undefined', (t) => {
  const bytes = encodeDeadLetter(Uint8Array.of(1, 2), Uint8Array.of(3))
  t.strictSame([...bytes], [0, 0, 0, 2, 1, 2, 3])
  const { outcome, job } = decodeDeadLetter(bytes) ?? {}
  t.strictSame(
    [outcome, job].map((part) => [...(part ?? [])]),
    [[1, 2], [3]],
  )
  for (const length of [0, 3, 5]) t.equal(decodeDeadLetter(bytes.subarray(0, length)), undefined, `${length} bytes`)
  t.end()
})
