import t from 'tap'
import { isUid, createUid } from '../../lib/servent/uid.js'

t.test('IDs are unique 24-digit uppercase hex strings that start with the time and process ID', async (t) => {
  const beforeSeconds = Math.floor(Date.now() / 1_000)
  const ids = Array.from({ length: 10_000 }, createUid)
  t.equal(new Set(ids).size, ids.length)
  t.ok(ids.every(isUid))
  const [id] = ids as [string]
  t.ok(parseInt(id.slice(0, 8), 16) >= beforeSeconds)
  t.equal(parseInt(id.slice(8, 12), 16), process.pid & 0xffff)
})

t.test('isUid() returns false for malformed IDs', async (t) => {
  for (const value of [undefined, 1, '', 'A'.repeat(23), 'a'.repeat(24), `${'A'.repeat(24)}\n`, ['A'.repeat(24)]]) {
    t.equal(isUid(value), false, String(value))
  }
})
