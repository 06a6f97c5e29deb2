import { runInNewContext } from 'node:vm'
import t from 'tap'
import { encodeValue, toOwnedBytes } from '../../../lib/common/codec/values.js'

const bytesOf = (value: unknown) => Buffer.from(toOwnedBytes(encodeValue(value, 1_000))).toString('hex')

for (const [code, local] of [
  ['new Date(5)', new Date(5)],
  ['new Map([[1, new Set([new Date(5)])]])', new Map([[1, new Set([new Date(5)])]])],
  ['/a+/gi', /a+/gi],
  ['new RangeError("far", { cause: 1 })', new RangeError('far', { cause: 1 })],
  ['new Uint16Array([1, 2])', new Uint16Array([1, 2])],
  ['new Uint8Array([1, 2]).buffer', new Uint8Array([1, 2]).buffer],
  ['new DataView(new ArrayBuffer(2))', new DataView(new ArrayBuffer(2))],
  ['({ list: [{ at: new Date(5) }] })', { list: [{ at: new Date(5) }] }],
  ['new (class extends Date { toJSON() { return "own" } })()', 'own'],
] as const) {
  t.test(`${code} from another realm is encoded like its local equivalent`, async (t) => {
    t.equal(bytesOf(runInNewContext(code)), bytesOf(local))
  })
}
