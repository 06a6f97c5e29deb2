import t from 'tap'
import { RemoteError } from '../../../lib/work/errors.js'
import { encodeRecord, readRecord, recordOf } from '../../../lib/work/wire/error-record.js'
import { decodeValue, encodeValue, ownBytes } from '../../../lib/common/codec/values.js'

/** What is left of something that was thrown when it arrives, within so many bytes. */
function sent(thrown: unknown, bytesMax = 1 << 20): RemoteError {
  const bytes = encodeRecord(recordOf(thrown, false), (record) => ownBytes(encodeValue(record, bytesMax)))
  return new RemoteError(readRecord(decodeValue(bytes)), 'a:1')
}

t.test('a thrown object that is no error is described by its content', (t) => {
  t.match(sent({ status: 404, detail: 'nope' }), {
    name: 'Error',
    message: "{ status: 404, detail: 'nope' }",
    data: { status: 404, detail: 'nope' },
  })
  t.match(sent({ name: 'Odd', message: 'as an error', code: 7 }), { name: 'Odd', message: 'as an error', code: 7 })
  t.match(sent({ toString: () => 'its own words' }), { message: 'its own words' })
  t.match(sent(new Map([[1, 2]])), { message: 'Map(1) { 1 => 2 }' })
  t.match(sent(undefined), { message: 'undefined' })
  t.end()
})

t.test('an error that causes itself is recorded once, and the number of causes is bounded', (t) => {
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
  t.equal(readRecord(forged).errors?.length, 5, 'nor are more read than are written')
  t.end()
})

t.test('data that is too large or cannot be encoded is left out of the record', (t) => {
  const cause = Object.assign(new Error('inner'), { data: () => 1 })
  t.match(sent(new Error('outer', { cause })), { message: 'outer', cause: { message: 'inner', data: undefined } })
  const long = new Error('x'.repeat(5_000), { cause: new Error('y'.repeat(5_000)) })
  t.equal(sent(long).cause !== undefined, true)
  t.match(sent(long, 5_500), { message: 'x'.repeat(5_000), cause: undefined })
  t.match(sent(long, 1_024), { message: 'x'.repeat(100) })
  t.end()
})
