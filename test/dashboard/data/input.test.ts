import t from 'tap'
import { formatInterval } from '../../../lib/dashboard/data/format.js'
import { parseTtl, toJSONText } from '../../../lib/dashboard/data/input.js'

t.test('a TTL is a number of seconds or has units, and anything else is rejected', async (t) => {
  t.strictSame(['', ' ', '10', '1.5', '10s', ' 5 min ', '1h30min', '250 ms'].map(parseTtl), [
    undefined,
    undefined,
    10_000,
    1_500,
    10_000,
    300_000,
    5_400_000,
    250,
  ])
  for (const text of [
    '0',
    '-5',
    '1,5',
    '5 m',
    '1e3',
    '0x10',
    '1.2.3',
    '1 h 30',
    'Infinity',
    '1 000',
    '0.0001',
    '9'.repeat(20),
  ]) {
    t.throws(() => parseTtl(text), { message: `got "${text}"` })
  }
  for (const ms of [1, 999, 90_000, 129_600_000, 90_061_001]) t.equal(parseTtl(formatInterval(ms)), ms)
})

t.test('input is sent as typed, unless it is malformed JSON or has a number that would change', async (t) => {
  for (const text of ['0', '-0', '0.1', '1.50', '1E3', '1e23', '9007199254740992', '"1e999"', '{"a\\"1e999":[1]}']) {
    t.equal(toJSONText(text), text)
  }
  for (const text of ['', 'hello', '007', 'NaN', '1e999 apples']) t.equal(toJSONText(text), JSON.stringify(text))
  for (const text of [
    '1234567890123456789',
    '1e999',
    '-1e-999',
    '{"id":[9007199254740993]}',
    '0.12345678901234567891',
  ]) {
    t.throws(() => toJSONText(text), { message: 'would become' }, text)
  }
  for (const text of ['{a:1}', '[1,]', ' "open']) t.throws(() => toJSONText(text), { message: 'not valid JSON' }, text)
})
