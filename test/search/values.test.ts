import t from 'tap'
import { decodeValue, encodeValue } from '../../lib/common/codec/values.js'
import {
  maxEncodedBytes,
  corruptId,
  flatShapes,
  getValueId,
  createValue,
  nestedShapes,
  overwriteBuffers,
} from './values.js'

const id = 7_000_000_042

t.test('a generated value keeps its ID after encoding and decoding, and fits within its estimated size', async (t) => {
  for (const shape of [...flatShapes, ...nestedShapes]) {
    for (const size of [0, 1, 30]) {
      const bytes = encodeValue(createValue(id, { shape, size }), Infinity).slice()
      t.ok(
        getValueId(decodeValue(bytes)) === id && bytes.length <= maxEncodedBytes({ shape, size }),
        `${shape} of ${size}`,
      )
    }
  }
})

t.test('a truncated or overwritten value is reported as corrupt', async (t) => {
  const text = createValue(id, { shape: 'text', size: 50 }) as string
  const bytes = createValue(id, { shape: 'bytes', size: 50 }) as Buffer
  const record = createValue(id, { shape: 'record', size: 50 })
  overwriteBuffers(record)
  const values = [text.slice(0, -1), `${text.slice(0, -1)}y`, bytes.subarray(0, -1), Buffer.from(bytes).fill(1, 49)]
  for (const value of [...values, record, undefined, {}]) t.equal(getValueId(value), corruptId)
})
