import fc from 'fast-check'
import t from 'tap'
import { compilePattern, Topics } from '../../../lib/peer/events/topics.js'
import { assertProperty } from '../../fixtures/holds.js'

function fits(pattern: string, name: string): boolean {
  return compilePattern(pattern)?.(name) ?? pattern === name
}

t.test('* matches one segment, and ** matches zero or more', async (t) => {
  const cases: [string, string[], string[]][] = [
    ['*', ['a', '*', '**', '__proto__', '_listeners', 'a\nb'], ['a:b', ':']],
    ['**', ['a', 'a:b', ':', 'a::b', '*'], []],
    ['a:*', ['a:b', 'a:', 'a:*'], ['a', 'a:b:c', 'b:a']],
    ['a:**', ['a', 'a:b', 'a:b:c', 'a:'], ['b', 'ab']],
    ['**:c', ['c', 'b:c', 'a:b:c'], ['c:a', 'bc']],
    ['a:**:c', ['a:c', 'a:b:c', 'a:b:b:c'], ['a', 'c', 'a:b']],
    ['**:**', ['a', 'a:b'], []],
    ['*:*', ['a:b', ':'], ['a', 'a:b:c']],
    ['a*', ['a*'], ['ab', 'a']],
    ['a.c', ['a.c'], ['abc']],
    ['a.c:*', ['a.c:d'], ['abc:d']],
    ['(+$:*', ['(+$:d'], ['(+$']],
  ]
  for (const [pattern, yes, no] of cases) {
    for (const name of yes) t.ok(fits(pattern, name), `${pattern} fits ${JSON.stringify(name)}`)
    for (const name of no) t.notOk(fits(pattern, name), `${pattern} does not fit ${JSON.stringify(name)}`)
  }
})

t.test('pattern matching agrees with a segment-by-segment reference implementation', async () => {
  const segment = fc.constantFrom('a', 'b', '', '*', '**')
  const names = fc.array(segment, { minLength: 1, maxLength: 5 })
  assertProperty(
    fc.property(names, names, (pattern, name) => {
      return fits(pattern.join(':'), name.join(':')) === model(pattern, name)
    }),
  )
})

t.test('a lookup finds exactly the matching patterns, even after some are removed', async () => {
  const segments = fc.array(fc.constantFrom('a', 'b', '', '*', '**'), { minLength: 1, maxLength: 4 })
  assertProperty(
    fc.property(fc.array(fc.tuple(segments, fc.boolean()), { size: 'medium' }), segments, (patterns, name) => {
      const topics = new Topics<number>()
      const offs = patterns.map(([pattern], at) => topics.add(pattern.join(':'), at))
      patterns.forEach(([, isRemoved], at) => isRemoved && offs[at]?.())
      const found = topics.find(name.join(':')).map(({ handler }) => handler)
      const expected = patterns.flatMap(([pattern, isRemoved], at) => (!isRemoved && model(pattern, name) ? at : []))
      for (const off of offs) off()
      return topics.isEmpty && found.toSorted((a, b) => a - b).join() === expected.join()
    }),
  )
})

t.test('the cost of a lookup does not grow with the number of non-matching patterns', async (t) => {
  const stepsWith = (count: number): number => {
    const topics = new Topics<number>()
    for (let i = 0; i < count; i++) topics.add(`room:${i}:*`, i)
    const lookups = t.capture(Map.prototype, 'get', Map.prototype.get)
    const matches = t.capture(RegExp.prototype, 'test', RegExp.prototype.test)
    topics.find('room:7:message')
    lookups.restore()
    matches.restore()
    return lookups.calls.length + matches.calls.length
  }
  t.equal(stepsWith(1_000), stepsWith(10))
})

/** Reference implementation of pattern matching, one segment at a time. */
function model([first, ...pattern]: string[], name: string[]): boolean {
  if (first === undefined) return name.length === 0
  if (first === '**') return model(pattern, name) || (name.length > 0 && model([first, ...pattern], name.slice(1)))
  return name.length > 0 && (first === '*' || first === name[0]) && model(pattern, name.slice(1))
}

t.test('handlers for exact names come before those for patterns, each in registration order', async (t) => {
  const topics = new Topics<number>()
  topics.add('**', 1)
  topics.add('a', 2)
  topics.add('*', 3)
  topics.add('a', 4)
  t.strictSame(
    topics.find('a').map(({ handler }) => handler),
    [2, 4, 1, 3],
  )
  t.strictSame(
    topics.find('b').map(({ handler }) => handler),
    [1, 3],
  )
})

t.test('a removed handler is deactivated immediately, even during dispatch', async (t) => {
  const topics = new Topics<string>()
  const off = [topics.add('a', 'first'), topics.add('a', 'second'), topics.add('*', 'third')]
  const walk = topics.find('a')
  off[1]?.()
  off[1]?.()
  t.strictSame(
    walk.map(({ active }) => active),
    [true, false, true],
  )
  t.strictSame(
    topics.find('a').map(({ handler }) => handler),
    ['first', 'third'],
  )
  t.notOk(topics.isEmpty)
  off[0]?.()
  off[2]?.()
  t.ok(topics.isEmpty)
  t.strictSame(topics.find('a'), [])
})

t.test('__proto__, constructor and toString are treated as ordinary names', async (t) => {
  const topics = new Topics<string>()
  for (const name of ['__proto__', 'constructor', 'toString']) {
    t.strictSame(topics.find(name), [])
    topics.add(name, name)
    t.strictSame(
      topics.find(name).map(({ handler }) => handler),
      [name],
    )
  }
})
