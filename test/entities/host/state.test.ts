import { AsyncResource } from 'node:async_hooks'
import { inspect } from 'node:util'
import { compileFunction } from 'node:vm'
import { Packr } from 'msgpackr/pack'
import { spy } from 'sinon'
import t from 'tap'
import { defineEntity, Entities, type Entity } from '../../../lib/entities/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { Cluster, counter } from '../fixtures/cluster.js'

interface Box {
  value: unknown
}

const kept: { entity: Entity<Box>; state: Box }[] = []

function box(version = 1) {
  return () =>
    defineEntity('box', {
      state: (): Box => ({ value: 'empty' }),
      version,
      migrate: (old, from) => ({ value: [(old as Box).value, from] }),
      idleMS: 100,
      methods: {
        get: (entity) => entity.state.value,
        set: (entity, value: unknown) => void (entity.state = { value }),
        change: (entity, how: keyof typeof changes) => void changes[how](entity.state.value as Nested),
        keep: (entity) => void kept.push({ entity, state: entity.state }),
        spoil: (entity) => void (entity.state.value = () => 1),
        spoilResult: (entity) => ((entity.state.value = 1), Symbol('result')),
        remove: (entity) => (entity.delete(), entity.state.value),
        renew: (entity) => (entity.delete(), void (entity.state.value = 'new')),
      },
    })
}

type Nested = { list: unknown[]; a?: unknown; b?: unknown }

const changes = {
  deep: (value: Nested) => ((value.list[0] as Box).value = 2),
  longer: (value: Nested) => value.list.push(undefined),
  fewer: (value: Nested) => delete value.b,
  more: (value: Nested) => Object.assign(value, { c: undefined }),
  order: (value: Nested) => (delete value.a, (value.a = {})),
  kind: (value: Nested) => (value.a = new Map()),
}

t.test('every kind of state change is detected and stored, even after many reads', async (t) => {
  const cluster = await Cluster.of(box(), { peers: 1 })
  for (const how of Object.keys(changes) as (keyof typeof changes)[]) {
    const stub = cluster.at(0).get(how)
    const value = { list: [{ value: 1 }], a: {}, b: null }
    await cluster.until(
      Promise.all([stub.set(value), stub.get(), stub.get(), stub.get(), stub.get(), stub.change(how)]),
    )
    await cluster.sim.run(150)
    changes[how](value)
    t.strictSame(Object.entries((await cluster.until(stub.get())) as object), Object.entries(value), how)
  }
})

function builtIns() {
  return {
    map: new Map([
      [{ id: 1 }, [1]],
      [{ id: 2 }, [2]],
    ]),
    set: new Set<unknown>([{ n: 1 }, 'x']),
    at: new Date(5),
    buffer: Buffer.from('ab'),
    bytes: Uint8Array.of(1, 2),
  }
}

const builtInChanges: Record<string, (state: ReturnType<typeof builtIns>) => unknown> = {
  'Map key': ({ map }) => [...map.keys()][0]!.id++,
  'Map value': ({ map }) => [...map.values()][1]!.push(3),
  'Map size': ({ map }) => map.set({ id: 3 }, []),
  'Map order': (state) => (state.map = new Map([...state.map].toReversed())),
  'Map class': (state) => Object.assign(state, { map: [...state.map] }),
  'Set item': ({ set }) => ([...set][0] as { n: number }).n++,
  'Set size': ({ set }) => set.delete('x'),
  'Set class': (state) => Object.assign(state, { set: [...state.set] }),
  time: ({ at }) => at.setTime(6),
  'Buffer contents': ({ buffer }) => buffer.fill(0),
  'Buffer class': (state) => Object.assign(state, { buffer: new Uint8Array(state.buffer) }),
  'Uint8Array contents': ({ bytes }) => bytes.reverse(),
}

/** Creates a cluster whose entities contain {@link builtIns}. `change` applies one of the {@link builtInChanges}. */
function withBuiltIns() {
  const define = () =>
    defineEntity('built-ins', {
      state: () => ({ ...builtIns(), padding: 'x'.repeat(10_000), n: 0 }),
      methods: {
        read: (entity) => entity.state.n,
        add: (entity) => ++entity.state.n,
        get: ({ state: { padding: _, n: __, ...rest } }) => rest,
        change(entity, how: string, fails = false) {
          builtInChanges[how]!(entity.state)
          if (fails) throw new Error('failed')
        },
      },
    })
  return Cluster.of(define, { peers: 1 })
}

t.test('a change to a Map, Set, Date or Buffer after many reads is stored only if the method succeeds', async (t) => {
  const cluster = await withBuiltIns()
  for (const [how, change] of Object.entries(builtInChanges)) {
    const stub = cluster.at(0).get(how)
    const expected = builtIns()
    await cluster.until(Promise.all([stub.read(), stub.read()]))
    // The first of these calls fills the cache, and the second gets a copy of it.
    for (let i = 0; i < 2; i++) await cluster.failure(stub.change(how, true))
    t.equal(inspect(await cluster.until(stub.get()), { depth: 9 }), inspect(expected, { depth: 9 }), `${how}: failed`)
    await cluster.until(stub.change(how))
    change(expected)
    t.equal(inspect(await cluster.until(stub.get()), { depth: 9 }), inspect(expected, { depth: 9 }), how)
  }
})

t.test('reads do not encode the state, and decode it only once after each change', async (t) => {
  const cluster = await withBuiltIns()
  const stub = cluster.at(0).get('a')
  const readFourTimes = () => cluster.until(Promise.all([stub.read(), stub.read(), stub.read(), stub.read()]))
  await readFourTimes()
  await cluster.until(stub.add())
  const [decode, check] = [spy(Packr.prototype, 'unpack'), spy(String.prototype, 'isWellFormed')]
  t.teardown(() => (decode.restore(), check.restore()))
  t.strictSame(await readFourTimes(), [1, 1, 1, 1])
  t.equal(decode.args.filter(([bytes]) => bytes.length > 10_000).length, 1, 'decoded')
  t.equal(check.thisValues.filter((text: string) => text.length === 10_000).length, 0, 'encoded')
})

t.test('a call that does not change the state succeeds without accessing the queue', async (t) => {
  const cluster = await Cluster.of(box(), { peers: 1 })
  const stub = cluster.at(0).get('a')
  const value = { at: new Date(5), tags: new Set(['x']), map: new Map([[1, Buffer.from('b')]]), big: 2n ** 70n }
  await cluster.until(stub.set(value))
  cluster.queue.setFaults({ isAway: true })
  for (let i = 0; i < 5; i++) t.strictSame(await cluster.until(stub.get()), value)
  await cluster.until(stub.set(value))
})

t.test('mutating a retained reference or an argument later does not affect the state', async (t) => {
  const cluster = await Cluster.of(box(), { peers: 1 })
  const stub = cluster.at(0).get('a')
  const value = new Map([['list', [1]]])
  const call = stub.set(value)
  value.clear()
  await cluster.until(Promise.all([call, stub.keep()]))
  const { entity, state } = kept.pop()!
  state.value = 'leak'
  t.throws(() => (entity.state.value = 'leak'), TypeError)
  t.throws(() => (entity.state.value as typeof value).get('list')?.push(2), TypeError)
  const outside = { code: 'ERR_OPTION', message: /only a running method or hook .* box "a"/ }
  t.throws(() => (entity.state.value as typeof value).clear(), outside)
  t.throws(() => (entity.state = state), outside)
  t.throws(() => entity.delete(), outside)
  t.throws(() => entity.keepOpen(), outside)
  t.strictSame(await cluster.until(stub.get()), new Map([['list', [1]]]))
})

t.test('an oversized or unserializable state or result fails the call, and changes nothing', async (t) => {
  const cluster = await Cluster.of(box(), { peers: 1, entities: { maxStateBytes: 100 } })
  const stub = cluster.at(0).get('a')
  t.match(await cluster.failure(stub.set('x'.repeat(100))), { code: 'ERR_TOO_LARGE', message: /maxStateBytes/ })
  t.match(await cluster.failure(stub.spoil()), { code: 'ERR_VALUE', message: /box "a" cannot be encoded/ })
  t.match(await cluster.failure(stub.spoilResult()), { code: 'ERR_HANDLER', cause: { code: 'ERR_VALUE' } })
  t.equal(await cluster.until(stub.get()), 'empty')
})

t.test('nothing is stored for an entity that was only read, or was deleted', async (t) => {
  const cluster = await Cluster.of(box(), { peers: 1 })
  const [a, b, c] = [cluster.at(0).get('a'), cluster.at(0).get('b'), cluster.at(0).get('c')]
  const results = await cluster.until(Promise.all([a.get(), b.set(1), b.remove(), c.set(1), c.renew(), c.get()]))
  t.strictSame(results, ['empty', undefined, 'empty', undefined, undefined, 'new'])
  const values = await cluster.until(cluster.queue.engine.values!.all('entities/box/states'))
  t.strictSame([...values.keys()], ['c'])
})

t.test('a newer entity version migrates the stored state once, and an older version then rejects it', async (t) => {
  const cluster = await Cluster.of(box(), { peers: 1 })
  await cluster.until(cluster.at(0).get('a').set('old'))
  const deploy = (version: number) => {
    cluster.define = box(version)
    return cluster.install(cluster.sim.restart(0)).entities.get('a')
  }
  for (const version of [3, 1, 3]) {
    const stub = deploy(version)
    await cluster.sim.run(20)
    if (version === 3) t.strictSame(await cluster.until(stub.get()), ['old', 1])
    else t.match(await cluster.failure(stub.set(1)), { code: 'ERR_VALUE', maybeExecuted: false, message: /version 3/ })
  }
})

t.test("migrate() can be async, and the state's type is inferred from the state() function", async (t) => {
  const cluster = await Cluster.of(box(), { peers: 1 })
  await cluster.until(cluster.at(0).get('a').set('old'))
  const later = defineEntity('box', {
    state: (key) => ({ text: key }),
    version: 2,
    migrate: async (old) => ({ text: String((old as Box).value) }),
    methods: { get: (entity) => entity.state.text },
  })
  const entities = new Entities(new Dispatcher(cluster.sim.restart(0), { queue: cluster.queue }), later)
  await cluster.sim.run(20)
  t.equal(await cluster.until<string>(entities.get('a').get()), 'old')
})

t.test('queued changes are batched into few writes, and stay in order', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const heard = await cluster.listen(0, 'tea')
  const writes = cluster.writesOf(0)
  cluster.queue.setFaults({ latencyMs: [10, 10] })
  const numbers = Array.from({ length: 1_000 }, (_, at) => at + 1)
  t.strictSame(await cluster.until(Promise.all(numbers.map(() => cluster.at(0).get('tea').add()))), numbers)
  await cluster.sim.run(100)
  t.strictSame(heard, numbers)
  t.ok(writes.length < 5, `${writes.length} writes`)
  t.match(await cluster.until(cluster.at(0).read('tea')), { state: { n: 1_000 } })
})

t.test('results and events are held until the state is stored, and the calls fail if that write fails', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const tea = cluster.at(0).get('tea')
  await cluster.until(tea.add())
  const heard = await cluster.listen(0, 'tea')
  const values = cluster.valuesOf(0)
  const replace = values.replace.bind(values)
  let fail: (error: Error) => void = () => undefined
  values.replace = (group, ...rest) => {
    if (!group.endsWith('/states')) return replace(group, ...rest)
    values.replace = replace
    return new Promise((_, reject) => (fail = reject))
  }
  const calls = [tea.add(), tea.read(), tea.fail(), tea.add(), tea.add(500), tea.read()]
  let settled = 0
  for (const call of calls) void Promise.allSettled([call]).then(() => settled++)
  await cluster.sim.run(100)
  t.strictSame([settled, heard], [0, []])
  fail(new Error('no disk'))
  const failure = { reason: { code: 'ERR_QUEUE', maybeExecuted: true } }
  t.match(await cluster.until(Promise.allSettled(calls)), [failure, failure, failure, failure, failure, { value: 1 }])
  t.strictSame(heard, ['missed'])
})

t.test('an entity stops running calls while too much result data is waiting for a state write', async (t) => {
  let runs = 0
  const define = () =>
    defineEntity('large', {
      state: () => 0,
      methods: { add: (entity) => (runs++, entity.state++, Buffer.alloc(500_000)) },
    })
  const cluster = await Cluster.of(define, { peers: 1 })
  const stub = cluster.at(0).get('a')
  await cluster.until(stub.add())
  cluster.queue.setFaults({ latencyMs: [200, 200] })
  const calls = Promise.all(Array.from({ length: 30 }, () => stub.add()))
  await cluster.sim.run(300)
  t.ok(runs > 2 && runs < 15, `${runs} runs`)
  await cluster.until(calls)
})

/**
 * Creates an entity whose `run` method evaluates two snippets of JavaScript: `own` in the method's async context, and
 * then `code` in an unrelated one, like a callback from a connection that was opened earlier.
 */
async function withCallback() {
  const connection = new AsyncResource('connection')
  const compiled = (code: string) => compileFunction(code, ['entity']) as (entity: unknown) => unknown
  const define = () =>
    defineEntity('account', {
      state: account,
      methods: {
        async run(entity, code: string, own = '', binds = false) {
          compiled(own)(entity)
          await Promise.resolve()
          const callback = compiled(code)
          return connection.runInAsyncScope(binds ? AsyncResource.bind(callback) : callback, undefined, entity)
        },
      },
    })
  const cluster = await Cluster.of(define, { peers: 1 })
  return { cluster, stub: cluster.at(0).get('a') }
}

function account() {
  return { n: 1, list: [1], none: [], at: new Date(5), bytes: Buffer.from('a'), map: new Map([[1, { n: 1 }]]) }
}

const strayError = { code: 'ERR_HANDLER', message: /account "a".*AsyncResource/, cause: { code: 'ERR_OPTION' } }

t.test('changing the state from another async context fails the call, even in sloppy mode', async (t) => {
  const { cluster, stub } = await withCallback()
  const paths = ['n++', 'more = 1', 'list[1] = 2', 'list.length = 0', 'at.setTime(9)', 'bytes[0] = 0', 'map.get(1).n++']
  for (const code of [...paths.map((path) => `entity.state.${path}`), 'delete entity.state.n', 'entity.state = 1']) {
    t.match(await cluster.failure(stub.run(code)), strayError, code)
  }
})

t.test("a call fails if a callback in another async context reverts the method's state change", async (t) => {
  const { cluster, stub } = await withCallback()
  for (const [own, code] of [
    ['n = 5', 'n = 1'],
    ['busy = true', 'busy = undefined'],
    ['none.push(1)', 'none.pop()'],
    ['list[0] = 2', 'list[0] = 1'],
    ['map.set(2, 2)', 'map.delete(2)'],
    ['map.get(1).n = 2', 'map.get(1).n = 1'],
    ['at.setUTCFullYear(2000)', 'at.setUTCFullYear(1970)'],
    ['at.setTime(9)', 'at.setTime(5)'],
  ]) {
    t.match(await cluster.failure(stub.run(`entity.state.${code}`, `entity.state.${own}`)), strayError, code)
  }
  t.match(await cluster.failure(stub.run('delete entity.state.busy', 'entity.state.busy = true')), strayError)
})

t.test("a callback in another async context sees the method's changes only with AsyncResource.bind()", async (t) => {
  const { cluster, stub } = await withCallback()
  const own = 'entity.state.n++, entity.state.more = 1, entity.state.list.push(2), entity.state.map.get(1).n++'
  t.strictSame(await cluster.until(stub.run('structuredClone(entity.state); return entity.state', own)), account())
  t.equal(await cluster.until(stub.run('return ++entity.state.n', 'entity.state.n++', true)), 4)
  t.match(await cluster.until(cluster.at(0).read('a')), { state: { n: 4, more: 1 } })
})
