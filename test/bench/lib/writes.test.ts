import t from 'tap'
import { keyName, payload } from '../../../bench/lib/payload.js'
import { verify } from '../../../bench/lib/writes.js'

const mapOf = (...writes: number[]): Map<string, string> => new Map(writes.map((n, key) => [keyName(key), payload(n)]))

t.test('verify() accepts a map that contains the last value written to each key', async (t) => {
  t.doesNotThrow(() => verify(mapOf(3, 4, 2), { first: 3, count: 2, keys: 3 }))
  t.doesNotThrow(() => verify(mapOf(0, 1), { first: 0, count: 2, keys: 3 }))
})

t.test('verification rejects a missing key, an extra key and a stale value', async (t) => {
  const writes = { first: 3, count: 2, keys: 3 }
  t.throws(() => verify(mapOf(3, 4), writes), /expected 3 keys, got 2/)
  t.throws(() => verify(mapOf(3, 4, 2, 0), writes), /expected 3 keys, got 4/)
  t.throws(() => verify(mapOf(3, 1, 2), writes), /key:1 must hold write 4/)
})
