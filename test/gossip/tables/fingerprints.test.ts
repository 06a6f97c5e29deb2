import t from 'tap'
import { runToCompletion } from '../../../lib/common/pure/slices.js'
import { FingerprintSet } from '../../../lib/gossip/tables/fingerprints.js'
import { Malformed, Reader, Writer } from '../../../lib/gossip/wire/bytes.js'

function fingerprintsOf(pairs: readonly (readonly number[])[]): FingerprintSet {
  const writer = new Writer()
  for (const number of pairs.flat()) writer.u32(number >>> 0)
  const held = new FingerprintSet(new Reader(writer.take()), 7)
  runToCompletion(held.read())
  return held
}

t.test('has() finds exactly the encoded (key hash, fingerprint) pairs, even if keys share a hash', async (t) => {
  for (const count of [0, 1, 2, 5, 1_000]) {
    const pairs = Array.from({ length: count }, (_, i) => [-(i >> 1), i + 1] as const)
    const held = fingerprintsOf(pairs)
    const isRight = pairs.every(([hash, print]) => held.has(hash | 0, print) && !held.has(hash | 0, -print))
    t.ok(isRight && !held.has(1, 1) && !held.has(0, 0), `${count} pairs`)
  }
})

t.test('a fingerprint list that ends in the middle of a pair is rejected as malformed', async (t) => {
  t.throws(() => fingerprintsOf([[1, 2], [3]]), Malformed)
})
