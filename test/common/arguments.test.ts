import t from 'tap'
import { describeValue } from '../../lib/common/arguments.js'

t.test('describeValue() returns a short, recognizable description of any value', async (t) => {
  const described: [unknown, string][] = [
    ['', '""'],
    ['a"b', String.raw`"a\"b"`],
    [null, 'null'],
    [undefined, 'undefined'],
    [NaN, 'NaN'],
    [10n, '10n'],
    [new Date(0), 'an instance of Date'],
    [[1, 2], 'an array'],
    [Object.create(null), 'an object'],
    [() => 1, 'a function'],
    [Symbol('s'), 'Symbol(s)'],
  ]
  for (const [value, text] of described) t.equal(describeValue(value), text)
  t.ok(describeValue('x'.repeat(1e6)).length < 110)
})
