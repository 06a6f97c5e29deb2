import t from 'tap'
import { defineEntity } from '../../../lib/entities/index.js'
import type { Invocation } from '../../../lib/entities/invocation.js'
import { TelepathineError } from '../../../lib/index.js'
import { currentHandler } from '../../../lib/work/server/handler.js'
import type { CallError } from '../../../lib/work/index.js'
import { long } from '../../fixtures/long.js'
import { Cluster, counter, keysOf } from '../fixtures/cluster.js'

function rootOf(error: Error): NodeJS.ErrnoException {
  return error.cause instanceof Error ? rootOf(error.cause) : error
}

t.test('a method that throws changes no state, emits no events, and leaves the entity open', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 2 })
  const tea = cluster.at(0).get('tea')
  const heard = await cluster.listen(1, 'tea')
  await cluster.until(tea.add())
  for (let i = 0; i < 8; i++) await cluster.failure(tea.fail())
  t.match(await cluster.failure(tea.fail()), { code: 'ERR_HANDLER', message: 'on purpose', cause: { code: 'MINE' } })
  t.equal(await cluster.until(tea.add()), 2)
  await cluster.sim.run(10)
  t.strictSame(heard, [1, 2])
  t.equal(cluster.log.length, 1)
})

t.test('a timed-out or aborted method blocks the entity until it returns, and changes nothing', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const entities = cluster.at(0)
  const beganAt = cluster.sim.now()
  const late = cluster.failure(entities.get('tea', { timeout: 100 }).add(500))
  t.match(await late, { code: 'ERR_TIMEOUT', maybeExecuted: true, message: /^the call to add of counter "tea" at / })
  t.equal(await cluster.until(entities.get('tea').read()), 0)
  t.ok(cluster.sim.now() - beganAt >= 500)
  const controller = new AbortController()
  const stub = entities.get('tea', { signal: controller.signal })
  const calls = Promise.allSettled([stub.add(100), stub.add()])
  await cluster.sim.run(10)
  t.equal(entities.stats.waiting, 1)
  controller.abort()
  t.match(await calls, [{ reason: { code: 'ERR_ABORTED' } }, { reason: { code: 'ERR_ABORTED' } }])
  t.equal(await cluster.until(entities.get('tea').read()), 0)
  t.equal(entities.stats.waiting, 0)
})

t.test('a method that never returns is abandoned after its deadline, or on shutdown', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const entities = cluster.at(0)
  await cluster.until(entities.get('tea').add())
  await cluster.failure(entities.get('tea', { timeout: 100 }).hang())
  t.equal(await cluster.until(entities.get('tea', { timeout: 31_000 }).add()), 2)
  t.strictSame(cluster.log, ['open tea 0', 'close tea 0', 'open tea 0'])
  const hanging = entities.get('tea').hang()
  await cluster.sim.run(10)
  const stopped = entities.stop({ grace: 200 })
  t.match(await cluster.failure(hanging), { code: 'ERR_PEER_LOST', maybeExecuted: true })
  await cluster.until(stopped)
  t.equal(cluster.log.length, 4)
})

t.test('a call cycle fails immediately, and a deadlock between two call chains times out', async (t) => {
  const cluster = await Cluster.of(counter)
  const entities = cluster.at(0)
  for (const path of [['a'], ['b', 'c', 'a']]) {
    const error = await cluster.failure(entities.get('a').relay(path))
    t.match(error, { code: 'ERR_HANDLER', message: /cycle: counter "a".*detached: true/ })
    t.equal(rootOf(error).code, 'ERR_DENIED')
  }
  const crossed = [
    entities.get('a', { timeout: 300 }).relay(['b'], 50),
    entities.get('b', { timeout: 200 }).relay(['a'], 50),
  ]
  t.match(await cluster.until(Promise.allSettled(crossed)), [{ value: 'arrived' }, { reason: { code: 'ERR_TIMEOUT' } }])
})

t.test('calls are rejected once the maxWaiting or maxOpen limit is reached', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1, entities: { maxWaiting: 2, maxOpen: 2 } })
  const entities = cluster.at(0)
  const outcomes = await cluster.until(Promise.allSettled(keysOf(4).map(() => entities.get('a').add(10))))
  const busy = { code: 'ERR_BUSY', maybeExecuted: false, message: /maxWaiting is 2/ }
  t.match(outcomes, [{ value: 1 }, { value: 2 }, { value: 3 }, { reason: busy }])
  await cluster.until(entities.get('b').read())
  const full = { code: 'ERR_OVERLOAD', maybeExecuted: false, message: /maxOpen is 2/ }
  t.match(await cluster.failure(entities.get('c').read()), full)
})

t.test('an error in the open hook fails one call, whereas one in the close hook is emitted as an event', async (t) => {
  let failures = 1
  const cluster = await Cluster.of(
    ({ note, sleep }) =>
      defineEntity('hooks', {
        state: () => ({ steps: [] as string[] }),
        idleMS: 100,
        async open({ state, signal }) {
          state.steps.push('open')
          await sleep(5)
          if (failures-- > 0) throw new Error('not yet')
          signal.addEventListener('abort', () => note('abort'))
        },
        close({ state }) {
          note('close')
          if (state.steps.push('close') > 2) throw new Error('no more')
        },
        methods: {
          steps: ({ state }) => state.steps,
          call: ({ call }) => [call?.from, typeof call?.deadline, call?.signal.aborted],
          deny: () => Promise.reject(new TelepathineError('ERR_DENIED', 'not you')),
          drain: () => Promise.reject(new TelepathineError('ERR_DRAINING', 'only a word')),
        },
      }),
    { peers: 1 },
  )
  const stub = cluster.at(0).get('a')
  const outcomes = await cluster.until(Promise.allSettled([stub.steps(), stub.steps()]))
  t.match(outcomes, [{ reason: { code: 'ERR_HANDLER', message: 'not yet' } }, { value: ['open'] }])
  await cluster.sim.run(200)
  t.strictSame(cluster.log, ['abort', 'close'])
  t.strictSame(await cluster.until(stub.steps()), ['open', 'close', 'open'])
  t.strictSame(await cluster.until(stub.call()), [cluster.sim.peers[0]!.name, 'number', false])
  t.match(await cluster.failure(stub.deny()), { code: 'ERR_DENIED', message: 'not you', maybeExecuted: true })
  t.match(await cluster.failure(stub.drain()), { code: 'ERR_HANDLER' })
  await cluster.sim.run(200)
  t.match(cluster.errors, [{ message: 'no more' }])
})

t.test('the close hook receives the reason for closing', async (t) => {
  const cluster = await Cluster.of(
    ({ note }) =>
      defineEntity('why', { idleMS: 1_000, close: (_, reason) => note(reason), methods: { touch: () => undefined } }),
    { peers: 1, entities: { leaseMS: 500 } },
  )
  const touch = () => cluster.until(cluster.at(0).get('a').touch())
  await touch()
  await cluster.sim.run(1_100)
  await touch()
  cluster.queue.setFaults({ isAway: true })
  await cluster.sim.run(500)
  cluster.queue.setFaults({})
  await touch()
  await cluster.until(cluster.at(0).stop())
  t.strictSame(cluster.log, ['idle', 'lost', 'moving'])
})

t.test("a finished method's async context does not retain the state or its events", async (t) => {
  const contexts: unknown[] = []
  const define = () =>
    defineEntity('large', {
      state: () => '',
      methods: {
        change(entity, isFailing: boolean) {
          contexts.push(currentHandler())
          entity.delete()
          entity.state = 'state'
          entity.emit('event')
          if (isFailing) throw new Error('on purpose')
        },
      },
    })
  const cluster = await Cluster.of(define, { peers: 1 })
  const tea = cluster.at(0).get('tea')
  await cluster.until(Promise.allSettled([tea.change(false), tea.change(true)]))
  const held = (contexts as Invocation[]).map(
    ({ stateCopy, initialStateBytes, events }) => stateCopy ?? initialStateBytes ?? events,
  )
  t.strictSame(held, [undefined, undefined])
})

t.test('load shedding rejects the queued calls of an overloaded method, but not of other methods', async (t) => {
  let [isDown, runs] = [true, 0]
  const cluster = await Cluster.of(
    ({ sleep }) =>
      defineEntity('cache', {
        state: () => '',
        methods: {
          read: async (entry) => (runs++, (entry.state ||= await sleep(300).then(() => (isDown ? '' : 'value')))),
          peek: () => true,
        },
      }),
    { peers: 1 },
  )
  const stub = cluster.at(0).get('a', { timeout: 1_000 })
  const load = async (count: number) => {
    const calls = []
    for (let i = 0; i < count; i++, await cluster.sim.run(25))
      calls.push(Promise.allSettled([stub.read(), stub.peek()]))
    return calls
  }
  const calls = await load(160)
  isDown = false
  calls.push(...(await load(160)))
  const late = await load(20)
  const outcomes = await cluster.until(Promise.all([...calls, ...late]))
  t.ok(outcomes.slice(-20).every(([read, peek]) => read.status === 'fulfilled' && peek.status === 'fulfilled'))
  const errorsOf = (at: 0 | 1) =>
    outcomes.flatMap((pair) => (pair[at].status === 'rejected' ? (pair[at].reason as CallError) : []))
  const isShed = ({ message }: CallError): boolean => message.includes('waited too long at cache "a"')
  const shed = errorsOf(0).filter(isShed)
  t.ok(shed.length > 20 && shed.every(({ code, maybeExecuted }) => code === 'ERR_TIMEOUT' && !maybeExecuted))
  t.ok(runs + shed.length <= outcomes.length)
  t.ok(errorsOf(1).filter(isShed).length < 5, 'a call to another method is rejected only at its deadline')
})

t.test('one timed-out call does not trigger load shedding for the calls queued behind it', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const stub = cluster.at(0).get('a', { timeout: 1_000 })
  const slow = Promise.allSettled([stub.add(1_200)])
  await cluster.sim.run(400)
  t.equal((await cluster.until(Promise.all(keysOf(100).map(() => stub.add(1))))).at(-1), 100)
  t.match(await slow, [{ reason: { code: 'ERR_TIMEOUT' } }])
})

t.test('an entity whose queued arguments reach maxHeldBytes does not block calls to other entities', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1, work: { maxHeldBytes: 100_000 } })
  const burst = (key: string, count: number) => {
    const add = cluster.at(0).get(key).add as (ms: number, load: string) => Promise<number>
    return Promise.allSettled(keysOf(count).map(() => add(100, 'x'.repeat(9_000))))
  }
  const full = burst('full', 20)
  await cluster.sim.run(50)
  t.match(await cluster.until(burst('other', 3)), [{ value: 1 }, { value: 2 }, { value: 3 }])
  t.match((await cluster.until(full)).slice(11, 13), [{ value: 12 }, { reason: { code: 'ERR_BUSY' } }])
})

long('each queued call retries a failing open hook, with a new signal each time', async (t) => {
  const signals: AbortSignal[] = []
  const define = () =>
    defineEntity('broken', {
      open({ signal }) {
        if (signals.push(signal) <= 2_000) throw new Error('not yet')
      },
      methods: { touch: () => signals.length },
    })
  const cluster = await Cluster.of(define, { peers: 1, hasQueue: false })
  const outcomes = await cluster.until(Promise.allSettled(keysOf(2_002).map(() => cluster.at(0).get('a').touch())))
  t.match(outcomes.slice(-3), [{ reason: { message: 'not yet' } }, { value: 2_001 }, { value: 2_001 }])
  t.equal(signals.filter(({ aborted }) => aborted).length, 2_000)
})

t.test("a method that takes most of a move's time limit doesn't cut the close hook short", async (t) => {
  const cluster = await Cluster.of(
    ({ index, sleep }) =>
      defineEntity('slow', {
        state: () => ({ isSaved: false }),
        close: async (entity) => void (await sleep(2_000), (entity.state.isSaved = true)),
        methods: { wait: (_, ms: number) => sleep(ms), read: ({ state }) => [index, state.isSaved] },
      }),
    { peers: 1 },
  )
  const stubs = keysOf(8).map((key) => cluster.at(0).get(key, { timeout: 60_000 }))
  const waits = Promise.all(stubs.map((stub) => stub.wait(29_500)))
  cluster.add()
  await cluster.until(waits)
  const results = await cluster.until(Promise.all(stubs.map((stub) => stub.read())))
  t.strictSame([...new Set(results.filter(([index]) => index === 1).map(([, isSaved]) => isSaved))], [true])
})
