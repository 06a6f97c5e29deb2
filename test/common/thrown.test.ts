import t from 'tap'
import { errorCodeOf, errorMessage, errorReason, toError } from '../../lib/common/thrown.js'

t.test('any thrown value can be converted to a message and to an Error', async (t) => {
  const error = Object.assign(new Error('full'), { code: 'ENOSPC' })
  const values = [error, 'text', null, Object.create(null)]
  t.strictSame(values.map(errorMessage), ['full', 'text', 'null', 'a value with no string representation'])
  t.strictSame(values.map(errorCodeOf), ['ENOSPC', undefined, undefined, undefined])
  t.equal(toError(error), error)
  t.match(toError(7), { message: '7', cause: 7 })
})

t.test('an error without a message is described by its nested errors, cause, code or name', async (t) => {
  const both = new AggregateError([new Error('a'), Object.assign(new Error(), { code: 'EPIPE' })])
  const circle = new RangeError()
  circle.cause = circle
  const errors = [both, new Error('', { cause: both }), new Error('own', { cause: both }), circle]
  t.strictSame(errors.map(errorReason), ['a; EPIPE', 'a; EPIPE', 'own', 'RangeError'])
})

t.test('a revoked proxy can be converted to an Error, and has no code', async (t) => {
  const { proxy, revoke } = Proxy.revocable(new Error('gone'), {})
  revoke()
  t.equal(toError(proxy).message, 'a value with no string representation')
  t.equal(errorCodeOf(proxy), undefined)
})
