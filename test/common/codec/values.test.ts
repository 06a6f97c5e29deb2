import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { isDeepStrictEqual } from 'node:util'
import fc from 'fast-check'
import { Packr } from 'msgpackr'
import { build } from 'rolldown'
import t from 'tap'
import { dependenciesPlugin } from '../../../build/plugins.js'
import { asTransientBytes } from '../../../lib/common/pure/borrowed.js'
import { TelepathineError } from '../../../lib/common/errors.js'
import { decodeValue, encodeValue, toOwnedBytes } from '../../../lib/common/codec/values.js'
import { overrideChecks } from '../../fixtures/checks.js'
import { assertProperty } from '../../fixtures/holds.js'
import { projectRoot } from '../../fixtures/script.js'

const maxBytes = 1 << 20

function roundTrip(value: unknown): unknown {
  return decodeValue(Uint8Array.from(encodeValue(value, maxBytes)))
}

t.test('values keep their types through a round trip', async (t) => {
  const values: unknown[] = [
    undefined,
    null,
    true,
    false,
    0,
    127,
    128,
    -1,
    -33,
    65_536,
    2 ** 40,
    1.5,
    NaN,
    Infinity,
    Number.MIN_SAFE_INTEGER,
    10n,
    -(2n ** 63n),
    2n ** 100n,
    '',
    'é',
    '💬',
    'x'.repeat(40),
    'é'.repeat(300),
    'y'.repeat(70_000),
    Buffer.from([0, 255, 128]),
    new Uint8Array([1, 2]),
    new Float64Array([1.5, NaN]),
    new ArrayBuffer(3),
    new Date(5),
    new Date('2300-01-01'),
    /a+/gi,
    [],
    [1, [2, [undefined]]],
    {},
    { a: { b: [null] } },
    new Set([1, 'a', new Set()]),
    new Map<unknown, unknown>([
      ['a', 1],
      [{ b: 1 }, new Map([[1, new Set([2n])]])],
    ]),
    { list: [new Map([['deep', [new Map()]]])], same: [NaN] },
  ]
  for (const value of values) t.strictSame(roundTrip(value), value)
  const error = roundTrip(new RangeError('out', { cause: 'why' })) as Error
  t.ok(error instanceof RangeError)
  t.match(error, { message: 'out', cause: 'why' })
})

t.test('strings of any length and character set are encoded as standard MessagePack', async (t) => {
  const packr = new Packr({ useRecords: false })
  for (const character of ['x', 'é', '語', '💬', '\ud800']) {
    for (const count of [1, 31, 32, 63, 64, 85, 86, 127, 128, 255, 256, 4_095, 4_096, 4_097, 21_845, 65_535, 65_536]) {
      const text = character.repeat(count)
      const bytes = Uint8Array.from(encodeValue(text, maxBytes, 7)).subarray(7)
      t.ok(packr.pack(text.toWellFormed()).equals(bytes), `${count} times ${JSON.stringify(character)}`)
      t.equal(decodeValue(bytes), text.toWellFormed())
    }
  }
  t.throws(() => encodeValue('x'.repeat(100), 101), { code: 'ERR_TOO_LARGE' })
  t.equal(encodeValue('x'.repeat(100), 102).length, 102)
})

t.test('a string is encoded the same alone as in an array, at every length boundary', async (t) => {
  for (const border of [0x20, 0x100, 4_096, 0x1_0000]) {
    for (const letter of ['a', 'ä', '€', '😀', '\ud800']) {
      const counts = [border, Math.floor(border / Buffer.byteLength(letter))].flatMap((n) => [n - 1, n, n + 1])
      const texts = counts.map((count) => letter.repeat(count))
      const bytesOf = (value: unknown): string =>
        Buffer.from(asTransientBytes(encodeValue(value, maxBytes))).toString('hex')
      t.ok(texts.every((text) => `91${bytesOf(text)}` === bytesOf([text])))
    }
  }
})

t.test('in the built package, a string keeps its leading U+FEFF, regardless of its length or position', async (t) => {
  const file = join(t.testdir(), 'values.mjs')
  const input = join(projectRoot, 'lib/common/codec/values.ts')
  await build({ input, platform: 'node', plugins: [dependenciesPlugin], output: { file } })
  const built = await import(pathToFileURL(file).href)
  for (const length of [0, 61, 62, 252, 253, 70_000]) {
    for (const text of ['\ufeff', '\ufeff\ufeff'].map((marks) => marks + 'x'.repeat(length))) {
      for (const value of [text, [text, { [text]: Buffer.from(text) }, new Map([[text, text]]), new Set([text]), 7]]) {
        t.ok(isDeepStrictEqual(built.decodeValue(built.encodeValue(value, maxBytes)), value))
      }
    }
  }
})

t.test('a string inside a larger buffer is decoded only from its exact byte range', async (t) => {
  for (const text of ['', 'é', 'x'.repeat(100), '語'.repeat(100)]) {
    const encoded = Uint8Array.from(encodeValue(text, maxBytes))
    const memory = Uint8Array.of(0xa1, 0xa1, 0xa1, ...encoded, 0x78, 0x78)
    const end = 2 + encoded.length
    for (const bytes of [memory.subarray(1), Buffer.from(memory.buffer, 1)]) {
      t.equal(decodeValue(bytes, 2, end), text)
      for (const wrong of [0, end - 1, end + 1]) t.throws(() => decodeValue(bytes, 2, wrong), { code: 'ERR_VALUE' })
    }
  }
})

t.test('a value round-trips after a header of any length', async (t) => {
  for (const value of [{ a: 1 }, 'x'.repeat(100), '語'.repeat(4_096), 'x'.repeat(2 << 20)]) {
    for (const headBytes of [255, 256, 1_024, 1_025, 1_284, 20_000]) {
      t.same(decodeValue(encodeValue(value, 4 << 20, headBytes), headBytes), value, `${headBytes}`)
    }
  }
})

t.test('any JSON value round-trips', async () => {
  assertProperty(
    fc.property(fc.jsonValue(), (value) => {
      const expected: unknown = JSON.parse(JSON.stringify(value))
      return JSON.stringify(roundTrip(expected)) === JSON.stringify(expected).replaceAll('"__proto__":', '"__proto_":')
    }),
  )
})

t.test('encoding a Map leaves the original unchanged', async (t) => {
  const value = { untouched: [1], map: new Map([['a', 1]]) }
  t.strictSame(roundTrip(value), value)
  t.ok(value.map instanceof Map)
})

t.test('an object with toJSON() is encoded as its result, and a class instance as a plain object', async (t) => {
  class Point {
    x = 1
  }
  t.strictSame(roundTrip([new URL('http://a/b'), new Point()]), ['http://a/b', { x: 1 }])
})

t.test('a toJSON property that is not a function is treated as data, in any kind of object', async (t) => {
  class Point {
    x = 1
  }
  class Tags extends Set<number> {}
  class Day extends Date {}
  for (const toJSON of [2, 'text', { a: 1 }, null, false]) {
    const pairs: [object, unknown][] = [
      [{ constructor: 1 }, { constructor: 1, toJSON }],
      [Object.create(null) as object, { toJSON }],
      [new Point(), { x: 1, toJSON }],
      [new Tags([1]), new Set([1])],
      [new Day(5), new Date(5)],
      [Buffer.of(1), Buffer.of(1)],
    ]
    for (const [value, expected] of pairs) t.strictSame(roundTrip([Object.assign(value, { toJSON })]), [expected])
  }
})

t.test('the error for a value that cannot be encoded gives the path of the offending property', async (t) => {
  const loop: { self?: unknown } = {}
  loop.self = loop
  const refused: [unknown, RegExp][] = [
    [() => 1, /a function$/],
    [Symbol('s'), /a symbol$/],
    [{ a: { b: [1, () => 1] } }, /a function at a\.b\.1$/],
    [[new Map([['k', Symbol('s')]])], /a symbol at 0\.0\.1$/],
    [new Set([() => 1]), /a function at 0/],
    [new Error('x', { cause: () => 1 }), /a function at cause/],
    [loop, /circular at self\.self/],
    [{ p: Promise.resolve() }, /a Promise at p/],
    [new WeakMap(), /a WeakMap/],
    [Object(5), /a Number/],
  ]
  for (const [value, message] of refused) t.throws(() => encodeValue(value, maxBytes), { code: 'ERR_VALUE', message })
})

t.test('a value over the size limit throws ERR_TOO_LARGE', async (t) => {
  t.equal(encodeValue('x'.repeat(98), 100).length, 100)
  t.throws(() => encodeValue('x'.repeat(99), 100), {
    code: 'ERR_TOO_LARGE',
    message: /is 101 bytes, but the limit is 100/,
  })
  let many: unknown = 'x'
  for (let i = 0; i < 40; i++) many = [many, many]
  t.throws(() => encodeValue(many, maxBytes), { code: 'ERR_TOO_LARGE' })
})

t.test('the encoder releases its buffer after a large value', async (t) => {
  overrideChecks(t, false)
  encodeValue('x'.repeat(4 << 20), 8 << 20)
  t.ok(asTransientBytes(encodeValue('small', maxBytes)).buffer.byteLength <= 1 << 20)
})

t.test('the encoder reserves the requested number of header bytes', async (t) => {
  const bytes = encodeValue({ a: 1 }, maxBytes, 7)
  t.equal(bytes.length, 7 + encodeValue({ a: 1 }, maxBytes).length)
  t.strictSame(decodeValue(Uint8Array.from(encodeValue({ a: 1 }, maxBytes, 7)), 7), { a: 1 })
})

t.test('decoded buffers are copies', async (t) => {
  const bytes = Uint8Array.from(encodeValue(Buffer.from('abc'), maxBytes))
  const before = Uint8Array.from(bytes)
  ;(decodeValue(bytes) as Buffer).fill(0)
  t.strictSame(bytes, before)
})

t.test('a key named __proto__ does not pollute prototypes', async (t) => {
  const value = roundTrip(JSON.parse('{"__proto__":{"polluted":1}}')) as Record<string, unknown>
  t.equal(Object.getPrototypeOf(value), Object.prototype)
  t.equal(value['polluted'], undefined)
})

t.test('the decoder rejects wrong lengths, deep nesting, unknown extensions and trailing bytes', async (t) => {
  const hostile = [
    [],
    [0xc1],
    [0xdd, 0xff, 0xff, 0xff, 0xff],
    [0xdf, 0xff, 0xff, 0xff, 0xff, 0x01],
    [0xdc, 0xff],
    [0xc6, 0xff, 0xff, 0xff, 0xff],
    [0xdb, 0x7f, 0xff, 0xff, 0xff, 0x61],
    [0xd9],
    [0xcb, 0],
    [0x01, 0x02],
    [0xa5, 0x61],
    Array.from({ length: 200 }, () => 0x91),
    // msgpackr extensions that this library doesn't use: records, references and bundled strings.
    [0xd4, 0x72, 0x40, 0x91, 0xa1, 0x61, 0x01],
    [0xd6, 0x69, 0, 0, 0, 1, 0x90],
    [0xd6, 0x70, 0, 0, 0, 1],
    [0xd6, 0x62, 0, 0, 0, 9],
    [0xc7, 1, 0x73, 0, 0x90],
    [0xd4, 0x55, 0],
    // Supported extensions with invalid content.
    [0xd4, 0x6d, 0, 0x01],
    [0xd4, 0x78, 0, 0x92, 0xa1, 0x28, 0xa0],
    [0xd5, 0x74, 0x63, 0],
    [0xd4, 0x65, 0, 0xc0],
  ]
  for (const bytes of hostile) {
    const name = Buffer.from(bytes.slice(0, 8)).toString('hex')
    t.throws(() => decodeValue(Uint8Array.from(bytes)), { code: 'ERR_VALUE' }, name)
  }
})

t.test('arbitrary bytes either decode or throw ERR_VALUE', async () => {
  assertProperty(
    fc.property(fc.uint8Array({ maxLength: 64 }), (bytes) => {
      try {
        decodeValue(bytes)
      } catch (error) {
        return error instanceof TelepathineError && error.code === 'ERR_VALUE'
      }
      return true
    }),
    2_000,
  )
})

t.test('an error keeps its built-in class, its name, its message and its cause', async (t) => {
  const options = { cause: { code: 7 } }
  const classes = [Error, EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError]
  const fieldsOf = ({ constructor, name, message, cause }: Error): unknown[] => [constructor, name, message, cause]
  for (const error of [
    ...classes.map((Class) => new Class('failed', options)),
    Object.assign(new Error('failed', options), { name: 'OwnError' }),
    new AggregateError([new Error('one')], 'all failed', options),
  ]) {
    t.strictSame(fieldsOf(roundTrip(error) as Error), fieldsOf(error), error.name)
  }
})

t.test('the encoder reuses its buffer for large values, and owned bytes do not retain it', async (t) => {
  overrideChecks(t, false)
  const text = 'x'.repeat(3e6)
  const [first, second] = [1, 2].map(() => asTransientBytes(encodeValue(text, 1e7)))
  t.ok(first?.buffer === second?.buffer)
  t.equal(toOwnedBytes(encodeValue(text, 1e7)).buffer.byteLength, 3e6 + 5)
})
