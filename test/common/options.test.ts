import { EventEmitter } from 'node:events'
import t from 'tap'
import { checkedByCaller, checkString, checkStringArray, integerFrom, OptionReader } from '../../lib/common/options.js'
import { checkOptions, checkSayOptions, checkStopOptions } from '../../lib/peer/option-checks.js'
import { World } from '../fixtures/world.js'

interface Sample {
  drainMS?: number
  latencyMs?: number[]
  signal?: string
}

const strict = new OptionReader<Sample>({ drainMS: integerFrom(0), latencyMs: checkedByCaller, signal: checkString })

t.test('OptionReader checks each value, and names the option with its source and path', async (t) => {
  const reader = new OptionReader<{ size?: number }>({ size: integerFrom(1, 9) }, { source: 'a.json', path: 'trash' })
  t.throws(() => reader.read({ size: '5' }), {
    code: 'ERR_OPTION',
    message: 'a.json: option trash.size must be an integer from 1 to 9, got "5"',
  })
})

t.test('OptionReader omits null and undefined, so that they select the default', async (t) => {
  for (const options of [null, undefined, { drainMS: null, drainMs: null, signal: undefined }]) {
    t.strictSame(strict.read(options), {})
  }
})

t.test('OptionReader rejects anything but an options object, and lists the options', async (t) => {
  const wrong = [
    5,
    0,
    false,
    '',
    'SIGTERM',
    [],
    () => 1,
    new Date(),
    new Map(),
    Promise.resolve({}),
    AbortSignal.abort(),
  ]
  for (const options of wrong) {
    const message = /^options must be an object, got .*: known options are drainMS, latencyMs, signal$/
    t.throws(() => strict.read(options), { code: 'ERR_OPTION', message })
  }
})

t.test('OptionReader accepts both Ms and MS suffixes without mutating its input', async (t) => {
  const options = Object.freeze({ drainMs: 1, latencyMS: [2], signal: 'a' })
  t.strictSame(strict.read(options), { drainMS: 1, latencyMs: [2], signal: 'a' })
  t.strictSame(strict.read({ drainMs: 1, drainMS: 1, latencyMs: [2], latencyMS: [2] }), { drainMS: 1, latencyMs: [2] })
  t.strictSame(strict.read({ drainMs: undefined, drainMS: 1 }), { drainMS: 1 })
  t.strictSame(strict.read({ drainMs: 1, drainMS: undefined }), { drainMS: 1 })
  t.throws(() => strict.read({ drainMs: 1, drainMS: 2 }), {
    code: 'ERR_OPTION',
    message: 'option drainMS was specified twice, got 1 and 2: keep one spelling',
  })
})

t.test('OptionReader reads known options from the prototype, and ignores unknown ones there', async (t) => {
  const options = Object.assign(Object.create({ signal: 'a', other: 1 }), { drainMs: 1 })
  t.strictSame(strict.read(options), { signal: 'a', drainMS: 1 })
  class Config {
    get drainMS(): number {
      return -1
    }
  }
  t.throws(() => strict.read(new Config()), { message: /^option drainMS must be/ })
})

t.test('an AbortController can serve as the options', async (t) => {
  const controller = new AbortController()
  const stream = new World().peer().watch('k', controller)
  controller.abort()
  t.ok(stream.hasEnded)
})

t.test('OptionReader rejects an unknown option and suggests the closest known one', async (t) => {
  t.throws(() => strict.read({ drain: 1 }), {
    code: 'ERR_OPTION',
    message: 'unknown option drain: the nearest known is drainMS',
  })
  t.throws(() => strict.read({ ['x'.repeat(1 << 20)]: 1 }), { message: /^unknown option x{100}…: / })
})

t.test('OptionReader lists the known options if none resembles the unknown one', async (t) => {
  for (const name of ['jobId', 'removeOnComplete']) {
    t.throws(() => strict.read({ [name]: 1 }), {
      message: `unknown option ${name}: known options are drainMS, latencyMs, signal`,
    })
  }
  t.throws(() => strict.read({ abortSignalOfCall: 1 }), { message: /: the nearest known is signal; known options are/ })
})

t.test('a peer accepts both Ms and MS suffixes in its options', async (t) => {
  const { gossip } = checkOptions({ gossipIntervalMs: 77, phi: { minDeviationMs: 33 } } as object)
  t.match(gossip, { gossipIntervalMs: 77, minDeviationMs: 33 })
  t.equal(checkSayOptions({ durationMs: 5 } as object).durationMS, 5)
  const world = new World()
  const peer = world.peer().start()
  await world.settle(peer.ready())
  t.throws(() => peer.map('m', { deletionMs: -1 } as object), {
    message: /^option deletionMS must be a non-negative duration/,
  })
  const began = world.now
  await world.settle(peer.stop({ drainMs: 200 } as object))
  t.ok(world.now - began >= 200, 'stop() drains')
})

t.test('stop() requires a finite timeoutMS, and works as a listener or hook', async (t) => {
  t.strictSame(checkStopOptions(undefined), {
    drainMS: 0,
    grace: undefined,
    timeoutMS: 10_000,
    hasExplicitTimeout: false,
  })
  t.equal(checkStopOptions({ timeoutMs: 0 } as object).timeoutMS, 0)
  for (const timeoutMS of [Infinity, -1, NaN, '5']) {
    t.throws(() => checkStopOptions({ timeoutMS } as object), { code: 'ERR_OPTION', message: /^option timeoutMS must/ })
  }
  for (const signal of ['SIGTERM', new Event('abort'), new Error('crash'), new EventEmitter(), { addHook() {} }])
    t.strictSame(checkStopOptions(signal as never), checkStopOptions())
})

t.test('the error for a list of strings identifies the item that is not a string', async (t) => {
  const message = 'after[1] must be a string, got null'
  t.throws(() => checkStringArray('after', ['a', null]), { code: 'ERR_OPTION', message })
})
