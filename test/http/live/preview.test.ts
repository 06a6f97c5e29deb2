import t from 'tap'
import { formatInFull, preview } from '../../../lib/http/live/preview.js'

t.test('a preview looks like JSON, with short forms for other types', async (t) => {
  const cases: readonly (readonly [value: unknown, text: string])[] = [
    ['a "b"\n', '"a \\"b\\"\\n"'],
    [[1, null, undefined, true, NaN, 10n], '[1,null,undefined,true,NaN,10n]'],
    [{ a: { b: [] }, __proto__: null }, '{"a":{"b":[]}}'],
    [
      new Map<unknown, unknown>([
        ['k', 1],
        [2, new Set(['x'])],
      ]),
      'Map{"k":1,2:Set["x"]}',
    ],
    [Uint8Array.of(1, 2), '<2 bytes>'],
    [new Date(0), '1970-01-01T00:00:00.000Z'],
    [new Date(NaN), 'Invalid Date'],
    [new RangeError('no'), 'RangeError: no'],
    [/a+/g, '/a+/g'],
    [Symbol('undecodable'), '<unreadable>'],
  ]
  for (const [value, text] of cases) t.equal(preview(value, 100), text)
})

t.test('a preview of a large value is truncated without reading the whole value', async (t) => {
  t.equal(preview('x'.repeat(1e7), 10), '"xxxxxxxx…')
  t.equal(preview([1, 2, 3], 7), '[1,2,3]')
  t.equal(preview([1, 2, 3], 6), '[1,2,…')
  t.equal(preview({ a: 1, b: 2 }, 5), '{"a"…')
  const endless = Array.from({ length: 1_000 }, (_, i) => i)
  Object.defineProperty(endless, 100, { get: () => t.fail('read too far') })
  t.equal(preview(endless, 20).length, 20)
})

t.test('a preview of a circular value is truncated', async (t) => {
  const self: Record<string, unknown> = {}
  self['self'] = self
  t.match(preview(self, 1_000), /^\{"self":\{.*…\}+$/)
})

t.test('a full value is JSON if JSON can hold it', async (t) => {
  const deep = Array.from({ length: 20 }).reduce<unknown>((inner) => [inner], {})
  for (const value of ['12345', 1e21, null, [], { a: [1, { '': false }], constructor: '\ud800\n' }, deep]) {
    t.strictSame(formatInFull(value, 10_000), { text: JSON.stringify(value, undefined, 2), format: 'json' })
  }
  t.strictSame(formatInFull('abc', 5), { text: '"abc"', format: 'json' })
  t.strictSame(formatInFull('abcd', 5), { text: '"abc…', format: 'truncated' })
})

t.test('a full value shows all of the types that JSON lacks, but no stack trace', async (t) => {
  const cases: readonly (readonly [value: unknown, text: string])[] = [
    [NaN, 'NaN'],
    [{ a: undefined }, '{ "a": undefined }'],
    [[new Date(0), 1n], '[ 1970-01-01T00:00:00.000Z, 1n ]'],
    [Buffer.alloc(64, 1), `<Buffer of 64 bytes, in hex: ${'01'.repeat(64)}>`],
    [Float64Array.of(0.5), 'Float64Array[ 0.5 ]'],
    [new Map([[1, 2]]), 'Map{ 1: 2 }'],
    [new Error('no', { cause: new RangeError('far') }), 'Error: no { "cause": RangeError: far }'],
  ]
  for (const [value, text] of cases) {
    const found = formatInFull(value, 1_000)
    t.strictSame([found.text.replaceAll(/\n */g, ' '), found.format], [text, 'text'])
  }
})
