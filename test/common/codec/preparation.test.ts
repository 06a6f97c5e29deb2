import { deepStrictEqual, throws } from 'node:assert/strict'
import { isDeepStrictEqual } from 'node:util'
import fc from 'fast-check'
import t from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import { decodeValue, encodeValue } from '../../../lib/common/codec/values.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { assertProperty } from '../../fixtures/holds.js'
import { World } from '../../fixtures/world.js'
import { queued } from '../../http/fixtures/queued.js'

const maxBytes = 1 << 20

function roundTrip(value: unknown): unknown {
  return decodeValue(Uint8Array.from(encodeValue(value, maxBytes)))
}

class Reported extends Error {
  json: unknown

  toJSON(): unknown {
    return this.json
  }
}

interface Wrapper {
  /** Number of MessagePack nesting levels that the wrapper adds. */
  readonly levels: number
  readonly wrap: (inner: unknown) => unknown
  readonly unwrap: (outer: never) => unknown
}

const wrappers = {
  object: { levels: 1, wrap: (inner) => ({ inner }), unwrap: (outer: { inner: unknown }) => outer.inner },
  array: { levels: 1, wrap: (inner) => [inner], unwrap: (outer: unknown[]) => outer[0] },
  set: { levels: 2, wrap: (inner) => new Set([inner]), unwrap: (outer: Set<unknown>) => [...outer][0] },
  map: { levels: 3, wrap: (inner) => new Map([[1, inner]]), unwrap: (outer: Map<number, unknown>) => outer.get(1) },
  key: { levels: 3, wrap: (inner) => new Map([[inner, 1]]), unwrap: (outer: Set<unknown>) => [...outer.keys()][0] },
  cause: { levels: 2, wrap: (cause) => new Error('outer', { cause }), unwrap: (outer: Error) => outer.cause },
  json: { levels: 0, wrap: (inner) => ({ toJSON: () => inner }), unwrap: (outer: unknown) => outer },
  reported: { levels: 0, wrap: (json) => Object.assign(new Reported(), { json }), unwrap: (outer: unknown) => outer },
} satisfies Record<string, Wrapper>

/** Innermost values, each with the number of nesting levels that it adds. */
const leaves: readonly (readonly [value: unknown, levels: number])[] = [
  [1, 0],
  ['text', 0],
  [2n ** 70n, 0],
  [new Date(5), 0],
  [Buffer.from('a'), 0],
  [[], 0],
  [{}, 0],
  [new Set(), 1],
  [new Map(), 1],
  [/a/, 2],
]

function nest(count: number, { wrap }: Wrapper, inner: unknown = 1): unknown {
  return Array.from({ length: count }).reduce(wrap, inner)
}

t.test('the encoder accepts a nested value if and only if the decoder can read it', async () => {
  const anyWrapper = fc.constantFrom<Wrapper>(...Object.values(wrappers))
  const anyWrappers = fc.array(anyWrapper, { minLength: 100, maxLength: 100 })
  const nearLimit = fc.integer({ min: 94, max: 103 })
  assertProperty(
    fc.property(anyWrappers, nearLimit, fc.constantFrom(...leaves), (given, goal, [leaf, leafLevels]) => {
      let levels = leafLevels
      const used = given.filter((wrapper) => levels < goal && (levels += wrapper.levels) >= 0)
      const value = used.reduce((inner, { wrap }) => wrap(inner), leaf)
      if (levels > 100) throws(() => encodeValue(value, maxBytes), { code: 'ERR_VALUE', message: /nested deeper/ })
      else
        deepStrictEqual(
          used.reduceRight((outer, { unwrap }) => unwrap(outer as never), roundTrip(value)),
          leaf,
        )
    }),
    300,
  )
})

t.test('the decoder reads any value that the encoder accepts', async () => {
  const all = { withBigInt: true, withDate: true, withMap: true, withSet: true, withTypedArray: true }
  const anything = fc.anything({ ...all, withNullPrototype: true, withSparseArray: true, maxDepth: 3 })
  const name = fc.oneof(fc.constantFrom('__proto__', '__defineGetter__', 'AggregateError', 'TypeError'), anything)
  const error = fc.record({ name, message: anything, cause: anything }).map((some) => Object.assign(new Error(), some))
  assertProperty(
    fc.property(fc.oneof(anything, error), (value) => {
      const read = roundTrip(value)
      return read instanceof Error === value instanceof Error
    }),
  )
})

t.test('an object that is referenced several times must be within the nesting limit each time', async (t) => {
  const shared = nest(60, wrappers.array, 'x'.repeat(5_000))
  t.ok(roundTrip([shared, shared, nest(39, wrappers.array, shared)]))
  t.throws(() => roundTrip([shared, shared, nest(40, wrappers.array, shared)]), { code: 'ERR_VALUE' })
})

t.test('a typed array subclass is decoded as its base class', async (t) => {
  class Pixels extends Uint16Array {}
  t.strictSame(roundTrip(new Pixels([1, 2, 3]).subarray(1)), new Uint16Array([2, 3]))
})

t.test("an error's toJSON() result may contain functions and promises, as HTTP client errors do", async (t) => {
  const json = { status: 500, adapter: () => 1, pending: Promise.resolve() }
  t.strictSame(roundTrip(Object.assign(new Reported(), { json })), { status: 500, adapter: undefined, pending: {} })
})

t.test("a lone surrogate becomes one U+FFFD, regardless of the string's length or position", async (t) => {
  for (const length of [0, 40, 70, 5_000]) {
    const [text, read] = ['\ud800', '\ufffd'].map((last) => `💬${'a'.repeat(length)}${last}`) as [string, string]
    t.equal(roundTrip(text), read)
    t.strictSame(roundTrip([text, { a: 1, [text]: text }]), [read, { a: 1, [read]: read }])
    t.equal((roundTrip(new Error(text)) as Error).message, read)
  }
  const range = new RegExp(`[${String.fromCharCode(0xd800)}-\ue000]`)
  t.ok((roundTrip(range) as RegExp).test('\ud900'), 'a RegExp keeps its meaning')
})

t.test('many references to one large value are rejected before encoding', async (t) => {
  const large = 'x'.repeat(1 << 20)
  const parts = [
    large,
    Buffer.from(large),
    new Float64Array(1 << 17),
    new ArrayBuffer(1 << 20),
    { [large]: 1 },
    new Error(large),
    1n << BigInt(8 << 20),
    new RegExp(large),
    Object.assign(new Reported(), { json: large }),
  ]
  // Only the size check before encoding says "more than". The check after encoding would give the exact size.
  const early = { code: 'ERR_TOO_LARGE', message: /^value is more than/ }
  for (const part of parts)
    t.throws(
      () =>
        encodeValue(
          Array.from({ length: 20 }, () => part),
          8 << 20,
        ),
      early,
    )
  t.throws(() => encodeValue(large.repeat(2), 1 << 20), early)
  t.throws(() => encodeValue(Object.assign([], { length: 2 ** 32 - 1 }), 2 ** 30), early)
})

t.test('an exponentially large value with shared references is rejected without a full traversal', async (t) => {
  const doubles: readonly ((inner: unknown) => unknown)[] = [
    (inner) => [inner, inner],
    (inner) => ({ a: inner, b: inner }),
    (inner) =>
      new Map([
        [1, inner],
        [2, inner],
      ]),
  ]
  for (const double of doubles) {
    let visits = 0
    const leaf = {
      get a(): number {
        if (++visits > 10_000) throw new Error('too many steps')
        return 1
      },
    }
    const value = Array.from({ length: 32 }).reduce(double, leaf)
    t.throws(() => encodeValue(value, 2 ** 30), { code: 'ERR_TOO_LARGE' })
  }
})

t.test('every API that sends values supports the maximum nesting depth and rejects anything deeper', async (t) => {
  const world = new World()
  const [deepest, tooDeep] = [nest(33, wrappers.map), nest(34, wrappers.map)]
  const [a, b] = (await world.cluster(2, { metadata: deepest })) as [Telepathine, Telepathine]
  const [caller, worker] = [new Dispatcher(a), new Dispatcher(b)]
  const arrived: unknown[] = []
  worker.serve('echo', (value) => value)
  worker.serve('deepen', (value) => new Set([value]))
  b.hear('e', (data) => arrived.push(data))
  const writes: readonly ((value: unknown) => unknown)[] = [
    (value) => a.set('k', value),
    (value) => a.say('e', value),
    (value) => a.map('m').set('k', value),
    (value) => a.presence('p').track('n', value),
    (metadata) => world.peer(0, [], { metadata }),
  ]
  for (const write of writes) {
    write(deepest)
    t.throws(() => write(tooDeep), { code: 'ERR_VALUE' })
  }
  await world.settle(caller.waitFor('deepen'))
  arrived.push(await world.settle(caller.request('echo', deepest)))
  await t.rejects(world.settle(caller.request('echo', tooDeep)), { code: 'ERR_VALUE' })
  await t.rejects(world.settle(caller.request('deepen', deepest)), { message: /nested deeper/ })
  await world.until(() => b.presence('p').get('n').length > 0)
  arrived.push(b.getRemote(a.name, 'k'), b.map('m').get('k'), b.presence('p').get('n')[0]?.meta)
  t.strictSame(
    arrived.map((value) => isDeepStrictEqual(value, deepest)),
    [true, true, true, true, true],
  )
  t.equal(a.rejections + b.rejections, 0)
  await world.stop()
})

t.test('job inputs and results support the maximum nesting depth, and deeper ones are rejected', async (t) => {
  const { work } = await queued(t)
  const deepest = nest(50, wrappers.set)
  work.serve('echo', (value) => value, { durable: true })
  work.serve('deepen', (value) => [value], { durable: true })
  t.ok(isDeepStrictEqual(await work.outcome(await work.enqueue('echo', deepest)), deepest))
  await t.rejects(work.enqueue('echo', [deepest]), { code: 'ERR_VALUE' })
  await t.rejects(work.outcome(await work.enqueue('deepen', deepest, { attempts: 1 })), { message: /nested deeper/ })
})
