/**
 * Under Jest, the library sees `Uint8Array` from the Node.js realm, but the other typed arrays from Jest's own realm.
 */
import { runInNewContext } from 'node:vm'
import t from 'tap'

const Outer = Float64Array
globalThis.Float64Array = runInNewContext('Float64Array') as typeof Float64Array
const { decodeValue, encodeValue, toOwnedBytes } = await import('../../../lib/common/codec/values.js')

t.test('a typed array keeps its type when the global classes come from two realms', async (t) => {
  for (const Class of [Outer, Float64Array]) {
    const copy = decodeValue(toOwnedBytes(encodeValue(new Class([0, 1.5, 2]).subarray(1), 1_000))) as Float64Array
    t.strictSame([copy[Symbol.toStringTag], ...Object.values(copy)], ['Float64Array', 1.5, 2])
  }
})
