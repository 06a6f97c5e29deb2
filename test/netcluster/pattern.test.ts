import t from 'tap'
import { partialMatcher, fullMatcher } from '../../lib/netcluster/pattern.js'

t.test('an event pattern must match the entire name', async (t) => {
  for (const [pattern, name, matches] of [
    ['log', 'log', true],
    ['lo', 'log', false],
    ['og', 'log', false],
    ['lo.*', 'log', true],
    ['.*', 'anything', true],
    ['a|b', 'b', true],
    ['a|b', 'ab', false],
    ['a+', 'aaa', true],
    ['^log$', 'log', true],
    ['l[ou]g', 'lug', true],
    ['order:new', 'order:new', true],
    ['A', 'a', false],
    ['\\d+', '42', true],
    ['a.c', 'abc', true],
    ['__proto__', '__proto__', true],
    ['ü.', 'üü', true],
    ['.*', 'two\nlines', true],
  ] as const)
    t.equal(fullMatcher(pattern)(name), matches, `${pattern} and ${name}`)
})

t.test('a channel pattern can match any part of the name', async (t) => {
  t.ok(partialMatcher('B')('ABC'))
  t.notOk(partialMatcher('^B')('ABC'))
  t.notOk(partialMatcher('^B$')('BB'))
})

t.test('rejects an invalid pattern with a message that states the rule', async (t) => {
  for (const pattern of ['(', '[', '*', '', '(?=a)b', '(a)\\1', 'x.'.repeat(129), 'a{1000}b{1000}', 7, /a/, null]) {
    const message = /pattern must be a regular expression .*, got /
    t.throws(() => fullMatcher(pattern), { code: 'ERR_KEY', message }, String(pattern))
  }
  t.throws(() => fullMatcher('(?=a)b'), { message: /got "\(\?=a\)b"/ })
})

t.test('nested repetitions match in linear time', async (t) => {
  // With backtracking, the first pattern would take 2^40 steps.
  for (const pattern of ['(a+)+', '(a|aa)+', '(.*)*b', '(x+x+)+y'])
    t.notOk(fullMatcher(pattern)(`${'a'.repeat(1_000)}!`))
})
