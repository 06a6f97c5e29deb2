import t from 'tap'
import { keyedToken, newToken } from '../../../lib/work/jobs/token.js'

t.test('tokens are unique and consist of 24 URL-safe characters', (t) => {
  const tokens = new Set(Array.from({ length: 5_000 }, () => newToken(1)))
  t.equal(tokens.size, 5_000)
  for (const token of tokens) if (!/^[\w-]{24}$/.test(token)) t.fail(token)
  t.end()
})

t.test("every character after a token's timestamp is random", (t) => {
  const ends = Array.from({ length: 2_000 }, () => newToken(7).slice(8))
  for (let at = 0; at < 16; at++) {
    // All 64 characters should occur at each position. The chance that one is missing is below 1e-10.
    t.equal(new Set(ends.map((end) => end[at])).size, 64, `place ${at}`)
  }
  t.end()
})

t.test('tokens sort by creation time', (t) => {
  const times = [0, 1, 63, 64, 4_095, 4_096, 1_800_000_000_000, 1_800_000_000_001, 2_000_000_000_000]
  const tokens = times.map((time) => newToken(time))
  t.strictSame(
    tokens.toSorted((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b))),
    tokens,
  )
  t.end()
})

t.test('the same job name and idempotency key always produce the same token', (t) => {
  t.match(keyedToken('invoice', '42'), /^[\w-]{24}$/)
  t.equal(keyedToken('invoice', '42'), keyedToken('invoice', '42'))
  t.not(keyedToken('invoice', '42'), keyedToken('invoice4', '2'))
  t.end()
})

t.test('a new token starts with a digit, so it cannot be mistaken for a command-line option', async (t) => {
  for (const time of [-1, 0, 1_800_000_000_000, 5_000_000_000_000]) t.match(newToken(time), /^\d/)
})
