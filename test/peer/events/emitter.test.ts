import { EventEmitter, on, once } from 'node:events'
import eventemitter2 from 'eventemitter2'
import fc from 'fast-check'
import t from 'tap'
import { Emitter } from '../../../lib/peer/events/emitter.js'
import { compilePattern } from '../../../lib/peer/events/topics.js'
import { long } from '../../fixtures/long.js'

/** Exposes the emitter's protected methods, which normally only the peer calls. */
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

t.test('an event name that contains wildcards or reserved words is matched as a literal name', async (t) => {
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

t.test('reserved names such as __proto__ can have listeners without polluting prototypes', async (t) => {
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

t.test('an error in one listener is emitted as an error event, and the other listeners still run', async (t) => {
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

t.test('the process does not crash if there is no error listener, or if the error listener fails', async (t) => {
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

t.test('the emitter tracks which events have listeners, however they are added or removed', async (t) => {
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

t.test('onAny() listeners receive the event name as their first argument', async (t) => {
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

t.test('a listener added while an event is being emitted receives only later events', async (t) => {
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

t.test('every method that adds a listener accepts a reserved name and takes effect immediately', async (t) => {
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

t.test('the emitter overrides every EventEmitter2 method that accesses the stored listeners', async (t) => {
  const inherited = Object.keys(Object.getPrototypeOf(Emitter.prototype) as object)
  const useNoStore = 'delimiter event getMaxListeners listenTo listenersAny'
  t.strictSame(
    inherited.filter((name) => !name.startsWith('_') && !Object.hasOwn(Emitter.prototype, name)).sort(),
    `${useNoStore} setMaxListeners stopListeningTo`.split(' '),
  )
})

t.test("removeAllListeners('set') keeps the listeners of nested names such as set:a", async (t) => {
  const emitter = new Speaker()
  emitter.on('set', () => t.fail('removed'))
  emitter.on('set:a', () => undefined)
  emitter.removeAllListeners('set')
  t.notOk(emitter.say('set'))
  t.ok(emitter.sayIn('set', 'a'))
  t.strictSame(emitter.eventNames(), ['set:a'])
})

t.test('off(pattern) removes the listener from the pattern itself, not from the names that it matches', async (t) => {
  for (const pattern of ['say:*', 'say:**', '*:*', '**']) {
    const emitter = new Speaker()
    const listener = (): void => undefined
    for (const name of [pattern, pattern, 'say:b', 'say:b']) emitter.on(name, listener)
    t.ok(emitter.off(pattern, listener).sayIn('say', 'a'), pattern)
    t.notOk(emitter.off(pattern, listener).sayIn('say', 'a'), pattern)
    t.equal(emitter.listenerCount('say:b'), 2, 'the name keeps its listeners')
  }
})

t.test('eventNames() returns each event name once, in the form in which it was registered', async (t) => {
  const emitter = new Speaker()
  const names = ['say:a', 'say:a:b', 'say:a:c:d', 'say:constructor', 'say:*', ['own', Symbol('own')]]
  for (const name of [...names, ...names]) emitter.on(name, () => undefined)
  t.strictSame(emitter.eventNames().reverse(), names)
  t.strictSame(emitter.eventNames(true).at(-1), ['say', 'a'])
})

t.test('a once() listener for a symbol is removed after its first call', async (t) => {
  const emitter = new Speaker()
  const name = [Symbol('own')]
  let calls = 0
  emitter.once(name, () => calls++)
  emitter.emit(name)
  emitter.emit(name)
  t.equal(calls, 1)
})

t.test("off(pattern) removes a listener from matching names if it wasn't added for the pattern itself", async (t) => {
  const emitter = new Speaker()
  const listener = (): void => undefined
  for (const name of ['peer:start', 'peer:stop', '**']) emitter.on(name, listener)
  const handle = emitter.on('peer:*', listener, { objectify: true }) as { off(): void }
  handle.off()
  handle.off()
  t.equal(emitter.eventNames().length, 3, 'a handle removes only its own listener')
  t.strictSame(emitter.off('peer:*', listener).eventNames(), ['**'])
})

t.test('removing listeners leaves no empty branches in the listener tree', async (t) => {
  const emitter = new Speaker()
  const listener = (): void => undefined
  for (const name of 'abc') emitter.once(`say:${name}:*`, listener)
  emitter.removeAllListeners('say:a:**').off('say:b:*', listener).sayIn('say', 'c:now')
  t.notOk(emitter.wanted('say'))
})

t.test('waitFor() supports filters, timeouts and cancellation, and removes its listener', async (t) => {
  const emitter = new Speaker()
  const filtered = emitter.waitFor('say:*', function (this: Emitter) {
    return this.event === 'say:b'
  })
  for (const name of 'ab') emitter.sayIn('say', name, name)
  t.strictSame(await filtered, ['b'])
  await t.rejects(emitter.waitFor('never', 1), { code: 'ETIMEDOUT' })
  const cancelled = emitter.waitFor('never')
  cancelled.cancel('')
  await t.rejects(cancelled)
  t.notOk(emitter.hasListeners())
})

t.test('the emitter works with listenTo(), and with once() and on() from node:events', async (t) => {
  const emitter = new Speaker()
  const source = new EventEmitter()
  emitter.listenTo(source as never, 'own')
  const [next, all] = [once(emitter as never, 'own'), on(emitter as never, 'own')]
  source.emit('own', 1)
  t.strictSame([await next, (await all.next()).value], [[1], [1]])
  await all.return?.()
  t.strictSame(emitter.eventNames(), [])
})

t.test('the emitter throws on unhandled errors and invalid arguments, and warns about listener leaks', async (t) => {
  const emitter = new Speaker()
  t.throws(() => emitter.emit('error', new Error('own')), /own/)
  await t.rejects(emitter.emitAsync('error', new Error('own')), /own/)
  t.throws(() => emitter.on('a', 1 as never))
  t.throws(() => emitter.on('a', () => undefined, 1 as never))
  t.throws(() => emitter.off('a', 1 as never))
  const warnings = t.capture(process, 'emitWarning')
  emitter.setMaxListeners(2)
  for (let i = 0; i < 5; i++) emitter.on('a', () => undefined)
  t.match(warnings(), { length: 1, 0: { args: [{ name: 'MaxListenersExceededWarning', count: 3 }] } })
})

const nameOf = (...segments: string[]) =>
  fc.array(fc.constantFrom(...segments), { minLength: 1, maxLength: 3 }).map((each) => each.join(':'))

long('an event triggers the same listeners in the same order as in EventEmitter2', async (t) => {
  // Other patterns with `**` are excluded because EventEmitter2 mishandles them. For example, it treats the name `a` as
  // a match for `a:*:**`.
  const patterns = fc.oneof(nameOf('a', 'b', '', '*'), fc.constantFrom('**', 'a:**', 'a:b:**'))
  const step = fc.tuple(fc.constantFrom('on', 'prependListener', 'once'), patterns, nameOf('a', 'b', ''))
  const property = fc.property(fc.array(step, { size: 'medium' }), (steps) => {
    const [ours, theirs] = [new Speaker(), new eventemitter2.EventEmitter2({ wildcard: true, delimiter: ':' })].map(
      (emitter) => {
        const heard: string[] = []
        emitter.setMaxListeners(0)
        for (const [at, [method, pattern, name]] of steps.entries()) {
          emitter[method](pattern, () => heard.push(`${at} ${String(Reflect.get(emitter, 'event'))}`))
          heard.push(String(emitter.emit(name)))
        }
        return heard.join()
      },
    )
    return ours === theirs
  })
  t.doesNotThrow(() => fc.assert(property, { seed: 1, numRuns: 300 }))
})

long('on(), emit() and removeAllListeners() match patterns the same way as hear()', async (t) => {
  const property = fc.property(nameOf('a', 'b', '*', '**'), nameOf('a', 'b', ''), (pattern, name) => {
    const expected = Number(compilePattern(pattern)?.(name) ?? pattern === name)
    const listening = (to: string) => new Speaker().on(to, () => undefined) as Speaker
    const removed = 1 - listening(name).removeAllListeners(pattern).listenerCount(name)
    const counts = [listening(pattern).listenerCount(name), Number(listening(name).emit(pattern)), removed]
    return counts.every((count) => count === expected)
  })
  t.doesNotThrow(() => fc.assert(property, { seed: 1, numRuns: 2_000 }))
})

for (const options of [true, { async: true }, { nextTick: true }, { nextTick: true, promisify: true }] as const) {
  t.test(`listeners added with ${JSON.stringify(options)} run asynchronously and report errors`, async (t) => {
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

t.test("emitAsync() returns an async listener's result, and objectify returns a handle to remove it", async (t) => {
  const emitter = new Speaker()
  const handle = emitter.on('own', (n: number) => n + 1, { promisify: true, objectify: true }) as { off(): void }
  t.strictSame(await emitter.emitAsync('own', 1), [2])
  handle.off()
  t.strictSame(emitter.eventNames(), [])
})
