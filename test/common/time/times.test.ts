import t from 'tap'
import { checkDuration, checkTimestamp } from '../../../lib/common/time/times.js'

const now = 1_766_000_000_000

t.test('a timestamp must be Unix time in milliseconds, not a duration, seconds or another type', async (t) => {
  for (const value of [now + 60_000, now - 60_000, Infinity])
    t.equal(checkTimestamp('at', value, now, 'ERR_VALUE'), value)
  for (const value of [60_000, now / 1_000, 0, -1, NaN, String(now), new Date(now), null]) {
    t.throws(() => checkTimestamp('at', value, now, 'ERR_VALUE'), {
      code: 'ERR_VALUE',
      message: /^at must be unix time/,
    })
  }
  t.equal(checkTimestamp('at', 60_000, 1_000, 'ERR_VALUE'), 60_000, 'a custom clock may start at 0')
})

t.test('a duration must be non-negative milliseconds, not a timestamp or another type', async (t) => {
  for (const value of [0, 20_000, 2 ** 31, Number.MAX_SAFE_INTEGER, Infinity]) {
    t.equal(checkDuration('ms', value, 'ERR_OPTION'), value)
  }
  for (const value of [-1, NaN, now + 60_000, '20000', null]) {
    t.throws(() => checkDuration('ms', value, 'ERR_OPTION'), {
      code: 'ERR_OPTION',
      message: /^ms must be a non-negative duration/,
    })
  }
})
