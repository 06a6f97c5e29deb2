import t from 'tap'
import { codeOf, messageOf, toError } from '../../lib/common/thrown.js'

t.test('any thrown value has a message, and becomes an error', async (t) => {
  const error = Object.assign(new Error('full'), { code: 'ENOSPC' })
  const values = [error, 'text', null, Object.create(null)]
  t.strictSame(values.map(messageOf), ['full', 'text', 'null', 'a value without a text'])
  t.strictSame(values.map(codeOf), ['ENOSPC', undefined, undefined, undefined])
  t.equal(toError(error), error)
  t.match(toError(7), { message: '7', cause: 7 })
})
