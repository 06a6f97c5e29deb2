import eventemitter2 from 'eventemitter2'
import fc from 'fast-check'
import t from 'tap'
import { Emitter } from '../../../lib/peer/events/emitter.js'
import { long } from '../../fixtures/long.js'

/** Opens what only the peer may do. */
class Speaker extends Emitter {
  say(name: string, ...values: unknown[]): boolean {
    return this.announce(name, ...values)
  }

  sayIn(family: string, name: string, ...values: unknown[]): boolean {
    return this.announceIn(family, name, ...values)
  }

  wanted(family: string): boolean {
    return this.isWanted(family)
  }
}

const hostile = [
  '*',
  '**',
  '__proto__',
  'constructor',
  'toString',
  '_listeners',
  'a::b',
  ':',
  '::',
  '\0',
  '*:**',
  'a:*',
]

t.test('each hostile name reaches each matching pattern once, and nothing else', async (t) => {
  for (const name of hostile) {
    const emitter = new Speaker()
    const heard: string[] = []
    const depth = name.split(':').length
    emitter.on('set:other', () => heard.push('other'))
    emitter.on('set:b', () => heard.push('other'))
    emitter.on('delete', () => heard.push('other'))
    emitter.on(`set:${Array.from({ length: depth }, () => '*').join(':')}`, () => heard.push('stars'))
    emitter.on('set:**', () => heard.push('set:**'))
    emitter.on('**', () => heard.push('**'))
    emitter.sayIn('set', name)
    t.strictSame(heard.sort(), ['**', 'set:**', 'stars'], JSON.stringify(name))
  }
})

t.test('hostile names can have listeners, and pollute no prototype', async (t) => {
  for (const name of ['__proto__', 'constructor', 'toString', '_listeners', 'a::b', ':']) {
    const emitter = new Speaker()
    const heard: string[] = []
    const listener = function (this: Emitter, value: unknown): void {
      heard.push(`${this.event} ${String(value)}`)
    }
    emitter.on(`set:${name}`, listener)
    emitter.once(`set:${name}`, listener)
    t.equal(emitter.listenerCount(`set:${name}`), 2)
    emitter.sayIn('set', name, 1)
    emitter.sayIn('set', name, 2)
    t.strictSame(heard, [`set:${name} 1`, `set:${name} 1`, `set:${name} 2`])
    t.ok(emitter.emit(`set:${name}`, 3), 'users may emit it too')
    emitter.off(`set:${name}`, listener)
    t.notOk(emitter.sayIn('set', name, 4))
    t.equal(heard.length, 4)
  }
  t.strictSame(Object.keys(Object.prototype), [])
  t.notOk('_listeners' in {})
  t.notOk('_listeners' in Object)
})

t.test('a handler that throws or rejects stops no other, and its error is emitted', async (t) => {
  const emitter = new Speaker()
  const errors: unknown[] = []
  const heard: number[] = []
  emitter.on('error', (error) => errors.push(error))
  emitter.on('set', () => {
    throw new Error('thrown')
  })
  emitter.on('set', async () => Promise.reject(new Error('rejected')))
  emitter.on('set', () => {
    throw 'text'
  })
  emitter.on('set', (value: number) => heard.push(value))
  t.ok(emitter.say('set', 1))
  await new Promise((resolve) => setImmediate(resolve))
  t.strictSame(heard, [1])
  t.strictSame(errors.map((error) => (error as Error).message).sort(), ['rejected', 'text', 'thrown'])
})

t.test('errors without a listener, or in a listener of error, do not end the process', async (t) => {
  const emitter = new Speaker()
  emitter.on('set', () => {
    throw new Error('nobody cares')
  })
  t.ok(emitter.say('set'))
  let calls = 0
  emitter.on('error', async () => {
    calls++
    throw new Error('again')
  })
  emitter.say('set')
  await new Promise((resolve) => setImmediate(resolve))
  t.equal(calls, 1)
})

t.test('isWanted follows every way to add and remove listeners', async (t) => {
  const emitter = new Speaker()
  const listener = (): void => undefined
  const is = (wanted: boolean): void => void t.equal(emitter.wanted('set'), wanted)
  is(false)
  emitter.on('say:x', listener)
  is(false)
  emitter.on('set:x', listener)
  is(true)
  emitter.off('set:x', listener)
  is(false)
  emitter.onAny(listener)
  is(true)
  emitter.offAny(listener)
  is(false)
  emitter.prependListener('*:x', listener)
  is(true)
  emitter.removeListener('*:x', listener)
  is(false)
  emitter.many('set:y', 2, listener)
  emitter.sayIn('set', 'y')
  is(true)
  emitter.sayIn('set', 'y')
  is(false)
  const waiting = emitter.waitFor('set:z')
  is(true)
  emitter.sayIn('set', 'z', 5)
  t.strictSame(await waiting, [5])
  is(false)
  emitter.on('**', listener)
  emitter.removeAllListeners()
  is(false)
})

t.test('listeners of onAny receive the name first', async (t) => {
  const emitter = new Speaker()
  const heard: unknown[][] = []
  emitter.onAny((...values: unknown[]) => heard.push(values))
  emitter.say('set', 1)
  emitter.sayIn('set', '*', 2)
  t.strictSame(heard, [
    ['set', 1],
    ['set:*', 2],
  ])
})

t.test('a listener added during an announcement hears the next one', async (t) => {
  const emitter = new Speaker()
  const heard: string[] = []
  emitter.once('start', () => {
    emitter.on('start', () => heard.push('late'))
    heard.push('first')
  })
  emitter.say('start')
  emitter.say('start')
  t.strictSame(heard, ['first', 'late'])
})

t.test('each way to add a listener takes a reserved name, and takes effect at once', async (t) => {
  const ways: Record<string, (emitter: Speaker, name: string, listener: () => void) => unknown> = {
    on: (emitter, name, listener) => emitter.on(name, listener),
    addListener: (emitter, name, listener) => emitter.addListener(name, listener),
    prependListener: (emitter, name, listener) => emitter.prependListener(name, listener),
    once: (emitter, name, listener) => emitter.once(name, listener),
    prependOnceListener: (emitter, name, listener) => emitter.prependOnceListener(name, listener),
    many: (emitter, name, listener) => emitter.many(name, 2, listener),
    prependMany: (emitter, name, listener) => emitter.prependMany(name, 2, listener),
    waitFor: (emitter, name, listener) => emitter.waitFor(name).then(listener),
    onAny: (emitter, _, listener) => emitter.onAny(listener),
    prependAny: (emitter, _, listener) => emitter.prependAny(listener),
    'static once': (emitter, name, listener) => Emitter.once(emitter, name).then(listener),
  }
  for (const [way, add] of Object.entries(ways)) {
    const emitter = new Speaker()
    let calls = 0
    emitter.sayIn('set', '_listeners')
    void add(emitter, 'set:_listeners', () => calls++)
    emitter.sayIn('set', '_listeners')
    await new Promise(setImmediate)
    t.equal(calls, 1, way)
  }
})

t.test('EventEmitter2 has no method that the emitter does not know, and reserves only _listeners', async (t) => {
  const inherited = Object.keys(Object.getPrototypeOf(Emitter.prototype) as object)
  const addNoListener = 'delimiter emitAsync event getMaxListeners hasListeners listenTo listenerCount'
  t.strictSame(
    inherited.filter((name) => !name.startsWith('_') && !Object.hasOwn(Emitter.prototype, name)).sort(),
    `${addNoListener} listenersAny setMaxListeners stopListeningTo`.split(' '),
  )
  const emitter = new Speaker()
  const listener = (): void => undefined
  emitter.on('a', listener)
  t.strictSame(Object.keys((Reflect.get(emitter, 'listenerTree') as { a: object }).a), ['_listeners'])
})

t.test('removing all listeners of a name leaves those of longer names working', async (t) => {
  const emitter = new Speaker()
  emitter.on('set', () => t.fail('removed'))
  emitter.on('set:a', () => undefined)
  emitter.removeAllListeners('set')
  t.notOk(emitter.say('set'))
  t.ok(emitter.sayIn('set', 'a'))
  t.strictSame(emitter.eventNames(), ['set:a'])
})

t.test('off removes one listener of a pattern, also if a matching name has the same listener', async (t) => {
  for (const pattern of ['say:*', 'say:**', '*:*', '**']) {
    const emitter = new Speaker()
    const listener = (): void => undefined
    for (const name of [pattern, pattern, 'say:b', 'say:b']) emitter.on(name, listener)
    t.ok(emitter.off(pattern, listener).sayIn('say', 'a'), pattern)
    t.notOk(emitter.off(pattern, listener).sayIn('say', 'a'), pattern)
  }
})

t.test('eventNames lists each name with listeners once, as it was given', async (t) => {
  const emitter = new Speaker()
  const names = ['say:a', 'say:a:b', 'say:a:c:d', 'say:constructor', 'say:*', ['own', Symbol('own')]]
  for (const name of [...names, ...names]) emitter.on(name, () => undefined)
  t.strictSame(emitter.eventNames().reverse(), names)
  t.strictSame(emitter.eventNames(true).at(-1), ['say', 'a'])
})

t.test('a listener of a symbol can be removed', async (t) => {
  const emitter = new Speaker()
  const name = [Symbol('own')]
  let calls = 0
  emitter.once(name, () => calls++)
  emitter.emit(name)
  emitter.emit(name)
  t.equal(calls, 1)
})

t.test('listeners that come and go rarely list the others, and leave no branches behind', async (t) => {
  const emitter = new Speaker()
  const listener = (): void => undefined
  for (let i = 0; i < 1_000; i++) emitter.on(`say:stays-${i}`, listener)
  const tree = Reflect.get(emitter, 'listenerTree') as { say: object }
  let lists = 0
  tree.say = new Proxy(tree.say, {
    ownKeys(branch) {
      lists++
      return Reflect.ownKeys(branch)
    },
  })
  for (let i = 0; i < 1_000; i++) {
    emitter.once(`say:goes-${i}:*`, listener)
    if (i % 2 === 0) emitter.removeAllListeners(`say:goes-${i}:*`)
    emitter.sayIn('say', `goes-${i}:now`)
  }
  t.equal(Object.keys(tree.say).length, 1_000)
  for (let i = 999; i >= 0; i--) emitter.off(`say:stays-${i}`, listener)
  t.strictSame(tree, {})
  t.equal(lists, 3, 'at the first removal, by this test, and at the last removal')
})

long('after any additions and removals, a name reaches the same listeners as in EventEmitter2', async (t) => {
  const nameOf = (...segments: string[]) =>
    fc.array(fc.constantFrom(...segments), { minLength: 1, maxLength: 3 }).map((each) => each.join(':'))
  const step = fc.tuple(
    fc.constantFrom('on', 'on', 'off', 'removeAllListeners'),
    nameOf('a', 'a', 'a', 'tree', '', '*', '**'),
    fc.boolean(),
    nameOf('a', 'tree', ''),
  )
  const property = fc.property(fc.array(step, { size: 'medium' }), (steps) => {
    const ours = new Speaker()
    const theirs = new eventemitter2.EventEmitter2({ wildcard: true, delimiter: ':' })
    for (const emitter of [ours, theirs]) emitter.setMaxListeners(0)
    const heard: number[] = []
    const [first, second] = [() => heard.push(1), () => heard.push(2)]
    const take = (): string => heard.splice(0).join()
    return steps.every(([method, pattern, isFirst, name]) => {
      const own = pattern.split(':').reduce((branch, key) => branch?.[key], Reflect.get(theirs, 'listenerTree'))
      const ownCount = (): number => [own?.['_listeners'] ?? []].flat().length
      const before = ownCount()
      ours[method](pattern, isFirst ? first : second)
      // as a list, because its `removeAllListeners` misreads a string that begins with `**:`
      theirs[method](pattern.split(':'), isFirst ? first : second)
      // the intended difference: a removal never misses the pattern's own listener
      if (method !== 'on' && before > 0 && ownCount() === before) {
        const plain = new eventemitter2.EventEmitter2({ wildcard: true })
        Object.assign(plain, { listenerTree: { own } })[method]('own', isFirst ? first : second)
      }
      // Each removal sweeps one level of empty branches. Leftovers would change the order of a wildcard's matches.
      for (let level = 0; level < 3; level++) (theirs.on('other', first) as typeof theirs).off('other', first)
      theirs.emit(`a:${name}`)
      const expected = take()
      ours.sayIn('a', name)
      return take() === expected
    })
  })
  t.doesNotThrow(() => fc.assert(property, { seed: 1, numRuns: 300 }))
})

for (const options of [true, { async: true }, { nextTick: true }, { nextTick: true, promisify: true }] as const) {
  t.test(`listeners with ${JSON.stringify(options)} run later, as often as asked, and report errors`, async (t) => {
    const emitter = new Speaker()
    const heard: string[] = []
    const hearing = (who: string) => () => heard.push(`${who} ${emitter.event}`)
    const removed = hearing('removed')
    emitter.once('say:*', hearing('once'), options)
    emitter.prependMany('say:*', 2, hearing('many'), options)
    emitter.on('say:c', async () => hearing('async')(), options)
    emitter.once('say:a', removed, options)
    emitter.off('say:a', removed)
    emitter.once('say:a', () => JSON.parse('{'), options)
    emitter.on('error', (error: Error) => heard.push(error.name))
    for (const name of 'abc') emitter.sayIn('say', name)
    t.strictSame(heard, [])
    t.strictSame(emitter.eventNames(), ['error', 'say:c'])
    await new Promise(setImmediate)
    t.strictSame(heard.sort(), ['SyntaxError', 'async say:c', 'many say:a', 'many say:b', 'once say:a'])
  })
}

t.test('a deferred listener gives its result to emitAsync, and ends through its object', async (t) => {
  const emitter = new Speaker()
  const handle = emitter.on('own', (n: number) => n + 1, { promisify: true, objectify: true }) as { off(): void }
  t.strictSame(await emitter.emitAsync('own', 1), [2])
  handle.off()
  t.strictSame(emitter.eventNames(), [])
})
