import { runInNewContext } from 'node:vm'
import t from 'tap'
import { RemoteError } from '../../../lib/work/errors.js'
import { encodeErrorRecord, readErrorRecord, toErrorRecord } from '../../../lib/work/wire/error-record.js'
import { decodeValue, encodeValue, toOwnedBytes } from '../../../lib/common/codec/values.js'

/** Encodes a thrown value within the size limit and decodes it. Returns the error as the caller would see it. */
function sent(thrown: unknown, maxBytes = 1 << 20): RemoteError {
  const bytes = encodeErrorRecord(toErrorRecord(thrown, false), (record) => toOwnedBytes(encodeValue(record, maxBytes)))
  return new RemoteError(readErrorRecord(decodeValue(bytes)), 'a:1')
}

t.test('a thrown value that is not an Error gets a message describing its contents', (t) => {
  t.match(sent({ status: 404, detail: 'nope' }), {
    name: 'Error',
    message: "{ status: 404, detail: 'nope' }",
    data: { status: 404, detail: 'nope' },
  })
  t.match(sent({ name: 'Odd', message: 'as an error', code: 7 }), { name: 'Odd', message: 'as an error', code: 7 })
  t.match(sent({ toString: () => 'its own words' }), { message: 'its own words' })
  t.match(sent(new Map([[1, 2]])), { message: /Map/, data: new Map([[1, 2]]) })
  t.match(sent(undefined), { message: 'undefined' })
  t.end()
})

t.test('stack traces are not sent by default, however deeply the error is nested', (t) => {
  const error = new Error('no funds')
  const copy = { message: error.message, stack: error.stack }
  class WithForm extends Error {
    toJSON = () => ({ message: this.message, stack: this.stack })
  }
  const caught = (source: string): unknown => {
    try {
      return runInNewContext(source)
    } catch (thrown) {
      return thrown
    }
  }
  const circle: Record<string, unknown> = { error }
  circle['self'] = circle
  const inners = {
    error,
    copy,
    circle,
    dom: new DOMException('no funds'),
    proxy: new Proxy(error, {}),
    form: new WithForm('no funds'),
    realm: caught('throw new Error("no funds")'),
    evaluated: caught('[0].map(() => eval("new Error(`no funds`)"))[0]'),
    caused: new Error('no funds', { cause: error }),
    aggregate: new AggregateError([error, copy], 'no funds'),
    property: Object.assign(new Error('no funds'), { inner: error }),
  }
  const wrappers: Record<string, (inner: unknown) => unknown> = {
    bare: (inner) => inner,
    object: (inner) => ({ inner, status: 402 }),
    array: (inner) => [{ inner }],
    map: (inner) => new Map([[inner, inner]]),
    set: (inner) => new Set([inner]),
    deep: (inner) => ({ text: 'no funds', a: { b: { inner, c: { inner } } } }),
    long: (inner) => new Map(Array.from({ length: 12 }, (_, i) => [i, inner])),
    hidden: (inner) => ({ text: 'no funds', promise: Promise.resolve(inner), iterator: new Set([inner]).values() }),
    cause: (inner) => new Error('outer', { cause: { inner } }),
    errors: (inner) => new AggregateError([{ inner }]),
    data: (inner) => Object.assign(new Error('outer'), { data: [new Error('inner', { cause: inner })] }),
    message: (inner) => ({ message: { inner } }),
  }
  const bytesOf = (thrown: unknown, withStack: boolean): string =>
    Buffer.from(
      encodeErrorRecord(toErrorRecord(thrown, withStack), (record) => toOwnedBytes(encodeValue(record, 1e6))),
    ).toString()
  const wrong = Object.entries(inners).flatMap(([kind, inner]) =>
    Object.entries(wrappers).flatMap(([place, wrap]) => {
      const text = bytesOf(wrap(inner), false)
      const leaks = / {2}at |error-record\.test|evalmachine|node:|stack trace/.test(text)
      // Circular data can't be encoded, so its inner message survives only in the description of an object or array.
      const isLost =
        !text.includes('no funds') && !(kind === 'circle' && ['data', 'map', 'set', 'long'].includes(place))
      return leaks || isLost ? [`${kind} in ${place}: ${text}`] : []
    }),
  )
  t.strictSame(wrong, [])
  // Normalize whitespace, because different Node.js versions wrap the inspected value at different places.
  t.equal(sent({ error, status: 402 }).message.replaceAll(/\s+/g, ' '), "{ error: 'Error: no funds', status: 402 }")
  t.match(bytesOf({ error }, true), /error-record\.test/)
  t.end()
})

t.test('data and strings that only resemble a stack trace arrive unchanged', (t) => {
  const message = 'we meet\n    at noon, or\n    at 10:30:00'
  const data = { message, stack: 'plates', when: new Date(5), bytes: Buffer.from('x'), sizes: new Map([[1, 2]]) }
  const arrived = sent(Object.assign(new Error(message), { data }))
  t.strictSame([arrived.message, arrived.data], [message, data])
  t.end()
})

t.test("an error's message, code and data strings arrive unchanged even if they contain stack frames", (t) => {
  for (const text of ['booked twice\n    at gate 4, 10:30:00 UTC', 'Error: pasted\n    at total (/app/a.js:1:2)']) {
    const data = { text, [text]: new Set([text]), list: [new Map([[text, text]])] }
    const { stack } = new Error('copied')
    const arrived = sent(Object.assign(new Error(text, { cause: text }), { code: text, data: { ...data, stack } }))
    t.strictSame([arrived.message, arrived.code, (arrived.cause as Error).message], [text, text, text])
    t.strictSame(arrived.data, data)
    t.equal(sent(text).data, text)
    const wrapped = sent({ error: new Error(text) })
    t.equal((wrapped.data as { error: Error }).error.message, text)
    t.match(wrapped.message, text.split('\n')[1])
    const plain = { text, when: new Date(5), list: [1, 2] }
    t.equal(sent(plain).message, toErrorRecord(plain, true).message)
  }
  t.end()
})

t.test('a circular cause chain is recorded once, and the number of nested errors is limited', (t) => {
  const [one, two] = [new Error('one'), new Error('two')]
  one.cause = two
  two.cause = one
  const { cause } = sent(one)
  t.match(cause, { message: 'two' })
  t.equal((cause as Error).cause, undefined)
  const many = sent(
    new AggregateError(
      Array.from({ length: 1_000 }, (_, i) => new Error(`${i}`)),
      'many',
    ),
  )
  t.equal(many.errors?.length, 15)
  const forged = { message: 'many', errors: Array.from({ length: 1_000 }, () => ({ errors: [{}, {}] })) }
  t.equal(readErrorRecord(forged).errors?.length, 5, 'nor are more read than are written')
  t.end()
})

t.test('oversized or unencodable data is omitted from the error record', (t) => {
  const cause = Object.assign(new Error('inner'), { data: () => 1 })
  t.match(sent(new Error('outer', { cause })), { message: 'outer', cause: { message: 'inner', data: undefined } })
  const long = new Error('x'.repeat(5_000), { cause: new Error('y'.repeat(5_000)) })
  t.equal(sent(long).cause !== undefined, true)
  t.match(sent(long, 5_500), { message: 'x'.repeat(5_000), cause: undefined })
  t.match(sent(long, 1_024), { message: 'x'.repeat(100) })
  t.end()
})

t.test("an error's data arrives even if a field named stack has megabytes of spaces", (t) => {
  const stack = `\n${' '.repeat(8e6)}at noon`
  const { data } = sent(Object.assign(new Error('padded'), { data: { stack } }), 1 << 24)
  t.equal((data as { stack?: string } | undefined)?.stack?.length, stack.length)
  t.end()
})
