import t from 'tap'
import { outsideRequest } from '../../../lib/common/async/context.js'
import { defineEntity, Entities, type Entity } from '../../../lib/entities/index.js'
import { Telepathine } from '../../../lib/index.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { long } from '../../fixtures/long.js'
import { Crew, type Watched } from '../fixtures/crew.js'

/** A worker whose handler takes the milliseconds that `msOf` returns. Only finished work counts. */
async function worker(
  concurrency: number,
  heeds: boolean,
  msOf: (input: number) => number,
  done = (): void => undefined,
) {
  const crew = await Crew.of(2)
  crew.work(1).serve(
    'work',
    async (input: number, { signal }) => {
      const aborted = new Promise((resolve) => heeds && signal.addEventListener('abort', resolve))
      await Promise.race([crew.sleep(1, msOf(input)), aborted])
      if (!signal.aborted) done()
    },
    { concurrency },
  )
  await crew.sim.run(100)
  const call = (input: number, timeout = 1_000) => crew.watch(crew.work(0).request('work', input, { timeout }))
  const load = async (count: number, everyMs: number, input = 0): Promise<Watched<unknown>[]> => {
    const calls = []
    for (let i = 0; i < count; i++, await crew.sim.run(everyMs)) calls.push(call(input))
    return calls
  }
  return { crew, call, load }
}

const successes = (calls: Watched<unknown>[]): number => calls.filter((it) => it.isSettled && !it.error).length

for (const heeds of [true, false]) {
  t.test(`a backlog ends within two deadlines of its cause (the handler heeds its signal: ${heeds})`, async (t) => {
    let [isDown, isCached] = [true, false]
    const msOf = (): number => (isDown ? 1_500 : isCached ? 0 : 300)
    const { crew, load } = await worker(1, heeds, msOf, () => (isCached = !isDown))
    const during = await load(60, 25)
    isDown = false
    during.push(...(await load(80, 25)))
    const after = await load(40, 25)
    await crew.sim.run(1_000)
    t.equal(successes(after), after.length)
    const shed = during.filter(({ error, tookMs }) => error !== undefined && tookMs < 900)
    t.strictSame(
      new Set(shed.map(({ error }) => `${error?.code} ${error?.maybeExecuted}`)),
      new Set(['ERR_TIMEOUT false']),
    )
  })

  t.test(`a worker with twice its load keeps finishing calls (the handler heeds its signal: ${heeds})`, async (t) => {
    const { crew, load } = await worker(4, heeds, () => 200)
    await load(160, 25)
    const calls = await load(160, 25)
    await crew.sim.run(1_000)
    t.ok(successes(calls) >= 70, `${successes(calls)} of a possible 80`)
  })
}

t.test('calls that expire together do not cost the others of their burst', async (t) => {
  const { crew, call, load } = await worker(4, true, (ms) => ms)
  for (let i = 0; i < 4; i++) call(5_000)
  await crew.sim.run(200)
  const calls = await load(50, 1, 10)
  await crew.sim.run(1_000)
  t.equal(successes(calls), 50)
})

t.test('two calls that hang cost no call that has most of its time left', async (t) => {
  const { crew, call, load } = await worker(1, true, (ms) => ms)
  for (const timeout of [1_000, 2_000]) call(90_000, timeout)
  await crew.sim.run(1_800)
  const calls = Array.from({ length: 100 }, () => call(1, 2_000))
  await crew.sim.run(1_000)
  t.equal(successes([...calls, ...(await load(1, 100))]), 101)
})

for (const [hangsAt, burstAt, count, later] of [
  [600, 100, 50, 0],
  [600, 100, 50, 20],
  [10, 300, 100, 20],
  [600, 900, 700, 20],
] as const) {
  t.test(`a burst of ${count} behind two calls that hang finishes whole, with ${later} calls after it`, async (t) => {
    const { crew, call, load } = await worker(1, true, (ms) => ms)
    await load(1, hangsAt, 90_000)
    await load(1, burstAt, 90_000)
    const burst = Array.from({ length: count }, () => call(1))
    await load(later, 50, 1)
    await crew.sim.run(1_000)
    t.equal(successes(burst), count)
  })
}

for (const [ms, everyMs] of [
  [600, 1_000],
  [300, 500],
] as const) {
  t.test(`retries of calls that take ${ms} ms end after a stall, although some succeed meanwhile`, async (t) => {
    const { crew, call } = await worker(1, false, (input) => input)
    const request = (attempts: number): Promise<unknown> =>
      crew
        .work(0)
        .request('work', ms, { timeout: 1_000 })
        .catch((error) => (attempts > 1 ? request(attempts - 1) : Promise.reject(error)))
    call(3_000, 10_000)
    const calls = []
    for (let at = 0; at < 20_000; at += everyMs, await crew.sim.run(everyMs)) calls.push(crew.watch(request(3)))
    t.equal(successes(calls.slice(calls.length / 2)), calls.length / 2)
  })
}

t.test('a call with more time than the expired ones ever had is not shed', async (t) => {
  const { crew, call, load } = await worker(1, false, (ms) => ms)
  await load(100, 25, 1_100)
  const patient = [call(10, 4_000), call(10, 0)]
  await crew.sim.run(4_000)
  t.equal(successes(patient), 2)
})

long('a backlog behind code that blocks the event loop is shed, for a service and for an entity', async (t) => {
  const peer = await new Telepathine(0).start().joined()
  t.teardown(() => peer.stop())
  const work = new Dispatcher(peer, { queue: await openQueue('memory:') })
  let runs = 0
  let callAnew = (): void => undefined
  const block = (ms: number, deadline?: number): void => {
    if (deadline !== undefined) runs++
    const waitMs = deadline === undefined ? ms : deadline + 2 - Date.now()
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, Math.max(0, waitMs))
    if (deadline !== undefined) callAnew()
  }
  work.serve('block', (ms: number, call) => block(ms, call.deadline), { concurrency: 100 })
  const methods = { block: ({ call }: Entity, ms: number) => block(ms, call?.deadline) }
  const entities = new Entities(work, defineEntity('blocker', { methods }), { leaseMS: 60_000 })
  const viaService = (timeout: number, ms = 0) => work.request('block', ms, { timeout })
  for (const call of [viaService, (timeout: number, ms = 0) => entities.get('a', { timeout }).block(ms)]) {
    await call(0)
    runs = 0
    // a backlog is shed only for fresh calls
    callAnew = () => void outsideRequest(() => call(0))
    // the first call makes the others wait in the queue of starts; each of those blocks until its deadline
    await Promise.allSettled([call(0, 110), ...Array.from({ length: 6 }, (_, at) => call(2_000 + 150 * at))])
    await call(0)
    t.ok(runs <= 2, `${runs} of 6 calls have run`)
  }
})
