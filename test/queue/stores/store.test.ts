import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import { TelepathineError } from '../../../lib/common/errors.js'
import type { Engine, EngineStores } from '../../../lib/queue/engine.js'
import { Queue } from '../../../lib/queue/queue.js'
import { openQueue } from '../../../lib/work/index.js'
import { keysOf, times } from '../fixtures/store-contract.js'

const add = (old = 0): number => old + 1

/**
 * Returns a copy of `queue` with some of its engine's store methods overridden, and without support for in-place
 * updates.
 */
function withStores(queue: Queue, replace: (own: EngineStores) => Partial<EngineStores>): Queue {
  const own = queue.engine.stores as EngineStores
  const stores = { get: own.get, change: own.change, keys: own.keys, clear: own.clear, ...replace(own) }
  return new Queue('memory:', { ...queue.engine, stores })
}

t.test('rejects invalid arguments with an error code, and leaves the store unchanged', async (t) => {
  await using queue = await openQueue('memory:')
  const store = queue.store('s')
  await store.set('k', 1)
  for (const name of ['', 'a'.repeat(201), '\ud800', 5])
    t.throws(() => queue.store(name as string), { code: 'ERR_KEY' })
  for (const key of ['', 'ü'.repeat(257), '\ud800', 5, undefined] as string[]) {
    for (const call of [
      () => store.get(key),
      () => store.set(key, 1),
      () => store.delete(key),
      () => store.update(key, () => 1),
    ]) {
      await t.rejects(call, { code: 'ERR_KEY', message: /1 to 512 bytes/ })
    }
  }
  await t.rejects(store.clear(null as never), { code: 'ERR_KEY' })
  await t.rejects(keysOf(store, /a/ as never), { code: 'ERR_KEY' })
  for (const expiresAt of [60_000, Number.NaN, new Date(), { ttl: 5 }] as number[]) {
    await t.rejects(store.set('k', 2, expiresAt), { code: 'ERR_VALUE', message: /Date\.now\(\) \+/ })
    await t.rejects(
      store.update('k', () => 2, expiresAt),
      { code: 'ERR_VALUE' },
    )
  }
  await t.rejects(store.set('k', add), { code: 'ERR_VALUE' })
  await t.rejects(store.set('k', Buffer.alloc(1 << 20)), { code: 'ERR_TOO_LARGE' })
  await t.rejects(
    store.update('k', () => Buffer.alloc(1 << 20)),
    { code: 'ERR_TOO_LARGE' },
  )
  await t.rejects(store.update('k', 2 as never), { code: 'ERR_OPTION' })
  await t.rejects(
    store.update('k', () => Promise.reject(new Error('own'))),
    { code: 'ERR_VALUE', message: /async/ },
  )
  t.equal(await store.get('k'), 1)
})

t.test('if the engine does not support stores, the error lists the engines that do', async (t) => {
  const message = /postgres:.*file:.*memory:/
  t.throws(() => new Queue('nats://', {} as Engine).store('s'), { code: 'ERR_OPTION', message })
})

t.test('concurrent updates of a key share a commit, and a no-op update does not commit', async (t) => {
  await using queue = await openQueue('memory:')
  let changes = 0
  const store = withStores(queue, (own) => ({
    change: (...args) => {
      changes++
      return own.change(...args)
    },
  })).store<number>('s')
  t.same(await Promise.all(times(1_500, () => store.update('k', add))), times(1_500, add))
  await Promise.all(['k', 'missing'].map((key) => store.update(key, (old) => old)))
  t.equal(changes, 2)
})

t.test('get() sends a new request instead of sharing an in-flight read, which could be stale', async (t) => {
  await using queue = await openQueue('memory:')
  let late: Promise<unknown> | undefined
  const store: ReturnType<Queue['store']> = withStores(queue, (own) => ({
    get: async (...args) => {
      const found = await own.get(...args)
      await queue.store('s').set('k', 'new')
      late ??= store.get('k')
      return found
    },
  })).store('s')
  t.same([await store.get('k'), await late], [undefined, 'new'])
})

t.test('an update that always conflicts rejects with ERR_BUSY and has no effect', async (t) => {
  await using queue = await openQueue('memory:')
  const store = withStores(queue, () => ({ change: async () => ({ isDone: false, found: undefined }) })).store('s')
  await t.rejects(
    store.update('k', () => 1),
    { code: 'ERR_BUSY' },
  )
  t.equal(await store.get('k'), undefined)
})

t.test('limits in-flight writes by count and size, and rejects queued writes during an outage', async (t) => {
  await using queue = await openQueue('memory:')
  let [open, most, calls] = [0, 0, 0]
  const store = withStores(queue, (own) => ({
    change: (...args) => {
      calls++
      most = Math.max(most, ++open)
      return own.change(...args).finally(() => open--)
    },
  })).store('s')
  await Promise.all(times(9, (at) => store.set(`${at}`, Buffer.alloc(900_000))))
  t.equal(most, 5)
  await Promise.all(times(2_500, (at) => store.set(`${at}`, 1)))
  t.same([most, calls], [1_000, 2_509])
  queue.setFaults({ isAway: true })
  const results = await Promise.allSettled(times(2_500, (at) => store.set(`${at}`, 2)))
  t.same([results.every(({ status }) => status === 'rejected'), calls], [true, 3_509])
})

t.test('clear() runs in call order with the operations on its keys, through any handle', async (t) => {
  await using queue = await openQueue('memory:')
  const slow = withStores(queue, (own) => ({ clear: (range) => setImmediate().then(() => own.clear(range)) }))
  const [one, other] = [slow.store<number>('s'), slow.store<number>('s')]
  for (const [first, second] of [
    ['', 'a'],
    ['a', ''],
    ['a', 'a'],
    ['a:', 'a:1'],
  ]) {
    const [, , before, added, , after, , last] = await Promise.all([
      one.set('a:1', 5),
      one.clear(first),
      other.get('a:1'),
      other.update('a:1', add),
      other.clear(second),
      one.update('a:1', add),
      one.set('a:2', 7),
      other.update('a:1', add),
    ])
    t.strictSame([before, added, after, last], [undefined, 1, 1, 2])
    t.strictSame([await one.get('a:1'), await one.get('a:2')], [2, 7])
  }
})

t.test('waiting clear() calls share one deletion, and the operations between them still see each one', async (t) => {
  await using queue = await openQueue('memory:')
  let deletions = 0
  const store = withStores(queue, (own) => ({ clear: (range) => (deletions++, own.clear(range)) })).store<number>('s')
  await Promise.all([store.set('read', 5), store.set('untouched', 5)])
  const rounds = Array.from({ length: 100 }, () =>
    Promise.all([store.clear(), store.get('read'), store.update('k', add), store.update('k', add)]),
  )
  for (const results of await Promise.all(rounds)) t.strictSame(results, [undefined, undefined, 1, 2])
  t.strictSame([deletions, await keysOf(store), await store.get('k')], [1, ['k'], 2])
})

t.test('clear() delays only its own keys, and keys() waits for the delayed writes', async (t) => {
  await using queue = await openQueue('memory:')
  const { promise, resolve } = deferred()
  const slow = withStores(queue, (own) => ({ clear: (range) => promise.then(() => own.clear(range)) }))
  const store = slow.store('s')
  void store.clear('a')
  let isWritten = false
  void store.set('a', 1).then(() => (isWritten = true))
  await Promise.all([store.set('b', 1), slow.store('other').set('a', 1)])
  t.equal(isWritten, false)
  const listed = keysOf(store)
  resolve()
  t.strictSame(await listed, ['a', 'b'])
})

t.test('if clear() fails in an outage, the operations that wait for it are rejected without being sent', async (t) => {
  await using queue = await openQueue('memory:')
  const clear = () => Promise.reject(new TelepathineError('ERR_QUEUE', 'timed out'))
  const store = withStores(queue, () => ({ clear })).store('s')
  const [failed, ...waiting] = [store.clear(), store.set('k', 1), store.clear('k'), store.set('k', 2)]
  await Promise.all([
    t.rejects(failed, { code: 'ERR_QUEUE', maybeExecuted: undefined }),
    ...waiting.map((call) => t.rejects(call, { code: 'ERR_QUEUE', maybeExecuted: false })),
  ])
  t.equal(await store.get('k'), undefined)
})

t.test('operations on a key reject during an outage, and succeed again afterwards', async (t) => {
  await using queue = await openQueue('memory:')
  const store = queue.store<number>('s')
  queue.setFaults({ isAway: true })
  const calls = [store.set('k', 1), store.update('k', add), store.get('k'), store.clear(), keysOf(store)]
  await Promise.all(calls.map((call) => t.rejects(call, { code: 'ERR_QUEUE' })))
  queue.setFaults({})
  t.equal(await store.update('k', add), 1)
})
