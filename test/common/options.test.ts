import t from 'tap'
import { checkStringArray, OptionReader } from '../../lib/common/options.js'
import { checkOptions, checkSayOptions, checkStopOptions } from '../../lib/peer/option-checks.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { World } from '../fixtures/world.js'

interface Sample {
  drainMS?: number
  latencyMs?: number[]
  signal?: string
}

const names = ['drainMS', 'latencyMs', 'signal'] as const
const strict = new OptionReader<Sample>(names)

t.test('OptionReader returns the same object if all option names are valid', async (t) => {
  const options = { drainMS: 1, signal: 'a' }
  t.equal(strict.read(options), options)
})

t.test('OptionReader accepts both Ms and MS suffixes without mutating its input', async (t) => {
  const options = Object.freeze({ drainMs: 1, latencyMS: [2], signal: 'a' })
  t.strictSame(strict.read(options), { drainMS: 1, latencyMs: [2], signal: 'a' })
  t.strictSame(strict.read({ drainMs: 1, drainMS: 1, latencyMs: [2], latencyMS: [2] }), { drainMS: 1, latencyMs: [2] })
  t.strictSame(strict.read({ drainMs: undefined, drainMS: 1 }), { drainMS: 1 })
  t.strictSame(strict.read({ drainMs: 1, drainMS: undefined }), { drainMS: 1 })
  t.throws(() => strict.read({ drainMs: 1, drainMS: 2 }), {
    code: 'ERR_OPTION',
    message: 'option drainMS was specified twice, got 2 and 1 as drainMs',
  })
})

t.test('OptionReader reads known options from the prototype, and ignores unknown ones there', async (t) => {
  const options = Object.assign(Object.create({ signal: 'a', other: 1 }), { drainMs: 1 })
  t.strictSame(strict.read(options), { signal: 'a', drainMS: 1 })
})

t.test('OptionReader rejects an unknown option and suggests the closest known one', async (t) => {
  t.throws(() => strict.read({ drain: 1 }), {
    code: 'ERR_OPTION',
    message: 'unknown option drain: the nearest known is drainMS',
  })
  t.throws(() => strict.read({ ['x'.repeat(1 << 20)]: 1 }), { message: /^unknown option x{100}…: / })
  t.throws(() => strict.read(5), { code: 'ERR_OPTION', message: 'options must be an object, got 5' })
})

t.test('OptionReader lists the known options if none resembles the unknown one', async (t) => {
  for (const name of ['jobId', 'removeOnComplete']) {
    t.throws(() => strict.read({ [name]: 1 }), {
      message: `unknown option ${name}: known are drainMS, latencyMs, signal`,
    })
  }
  t.throws(() => strict.read({ abortSignalOfCall: 1 }), { message: /: the nearest known is signal$/ })
})

t.test('with warnsIn set, an unknown option causes one warning per method instead of an error', async (t) => {
  const readers = ['a()', 'b()'].map((warnsIn) => new OptionReader<Sample>(names, { warnsIn }))
  const warnings = await captureWarnings(() => {
    for (const reader of [...readers, ...readers]) {
      t.strictSame(reader.read({ drain: 1, signl: 2, drainMS: 3 }), { drainMS: 3 })
    }
  })
  t.strictSame(
    warnings,
    ['a()', 'b()'].flatMap((call) => [
      `${call} ignores the unknown option drain: the nearest known is drainMS`,
      `${call} ignores the unknown option signl: the nearest known is signal`,
    ]),
  )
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

t.test('stop() requires a finite timeoutMS, and accepts a signal name instead of options', async (t) => {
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
  t.strictSame(await captureWarnings(() => checkStopOptions('SIGTERM' as never)), [])
})

t.test('watch(), listen(), map.watch() and stop() warn about unknown options', async (t) => {
  const peer = new World().peer()
  const calls: Record<string, (options: object) => unknown> = {
    'watch()': (options) => peer.watch('k', options),
    'listen()': (options) => peer.listen('e', options),
    'map.watch()': (options) => peer.map('m').watch('k', options),
    'stop()': (options) => peer.stop(options),
  }
  for (const [name, call] of Object.entries(calls)) {
    const warnings = await captureWarnings(() => call({ odd: 1 }))
    t.strictSame(
      warnings.map((text) => text.split(':')[0]),
      [`${name} ignores the unknown option odd`],
    )
  }
})

t.test('the error for a list of strings identifies the item that is not a string', async (t) => {
  const message = 'after[1] must be a string, got null'
  t.throws(() => checkStringArray('after', ['a', null]), { code: 'ERR_OPTION', message })
})
