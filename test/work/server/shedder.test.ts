import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { Telepathine } from '../../../lib/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { LoadShedder } from '../../../lib/work/server/shedder.js'
import { StartQueue } from '../../../lib/work/server/start-queue.js'
import { long } from '../../fixtures/long.js'
import { Crew, type Watched } from '../fixtures/crew.js'

/**
 * Starts a worker whose handler runs for `msOf(input)` milliseconds. The handler then calls `done`, unless the call was
 * aborted.
 */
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
  t.test(`a backlog clears once the handler is fast again (handler honors its signal: ${heeds})`, async (t) => {
    let [isDown, isCached] = [true, false]
    const msOf = (): number => (isDown ? 1_500 : isCached ? 0 : 300)
    const { crew, load } = await worker(1, heeds, msOf, () => (isCached = !isDown))
    const during = await load(60, 25)
    isDown = false
    during.push(...(await load(160, 25)))
    const after = await load(40, 25)
    await crew.sim.run(1_000)
    t.equal(successes(after), after.length)
    const shed = during.filter(({ error, tookMs }) => error !== undefined && tookMs < 900)
    t.strictSame(
      new Set(shed.map(({ error }) => `${error?.code} ${error?.maybeExecuted}`)),
      new Set(['ERR_TIMEOUT false']),
    )
  })

  t.test(`a worker keeps completing calls at twice its capacity (handler honors its signal: ${heeds})`, async (t) => {
    const { crew, load } = await worker(4, heeds, () => 200)
    await load(160, 25)
    const calls = await load(160, 25)
    await crew.sim.run(1_000)
    t.ok(successes(calls) >= 40, `${successes(calls)} of a possible 80`)
  })
}

t.test('several calls timing out together do not cause the calls queued behind them to be shed', async (t) => {
  const { crew, call, load } = await worker(4, true, (ms) => ms)
  for (let i = 0; i < 4; i++) call(5_000)
  await crew.sim.run(200)
  const calls = await load(50, 1, 10)
  await crew.sim.run(1_000)
  t.equal(successes(calls), 50)
})

t.test('two hung calls do not trigger load shedding of calls that are far from their deadline', async (t) => {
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
  t.test(`${count} calls queued behind two hanging calls succeed when ${later} more calls follow`, async (t) => {
    const { crew, call, load } = await worker(1, true, (ms) => ms)
    await load(1, hangsAt, 90_000)
    await load(1, burstAt, 90_000)
    const burst = Array.from({ length: count }, () => call(1))
    await load(later, 50, 1)
    await crew.sim.run(1_000)
    t.equal(successes(burst), count)
  })
}

for (const [expired, gapMs, answered] of [
  [7, 200, 10],
  [8, 200, 0],
  [30, 10, 10],
] as const) {
  t.test(`after ${expired} calls time out ${gapMs} ms apart, ${answered} of 10 similar calls succeed`, async (t) => {
    const { crew, call } = await worker(1, true, (ms) => ms)
    call(500)
    for (let i = 0; i < expired; i++) call(90_000, 700 + gapMs * i)
    const stale = Array.from({ length: 10 }, () => call(1, 2_500))
    const fresh = call(1, 9_000)
    const behind = call(1, 2_500)
    await crew.sim.run(3_000)
    t.equal(successes(stale), answered)
    t.equal(successes([fresh, behind]), 2, 'load shedding stops once a call finishes in time')
  })
}

t.test('calls that barely meet their deadline trigger load shedding only if the event loop stalled', async (t) => {
  const shedsAfter = (turnMs: number): boolean => {
    let [now, watch] = [0, (): void => undefined]
    const clock = { now: () => now, after: (_: number, run: () => void) => (watch = run), soon: () => undefined }
    const starts = new StartQueue({ clock: clock as never, isReal: true }, () => (now += turnMs))
    starts.add({ gate: undefined })
    watch()
    const callAt = (at: number) => ({
      arrivedAt: at,
      socketWaitMs: starts.socketWaitMs,
      startedAt: at + 900,
      dueAt: at + 1_000,
    })
    let shedder: LoadShedder | undefined
    for (let at = 0; at < 800; at += 100) shedder = LoadShedder.update(shedder, callAt(at), 'returned', at + 920)
    return shedder?.shouldShed(callAt(800), 1_700) === true
  }
  t.strictSame([shedsAfter(50), shedsAfter(150)], [false, true])
})

t.test('a past overload does not cause calls in a later backlog to be shed', async (t) => {
  const { crew, call, load } = await worker(1, true, (ms) => ms)
  await load(100, 25, 90_000)
  call(90_000, 10_000)
  await crew.sim.run(9_400)
  const calls = await load(20, 1, 1)
  await crew.sim.run(1_000)
  t.equal(successes(calls), 20)
})

t.test('calls that always time out do not cause the fast calls between them to be shed', async (t) => {
  const { crew, load } = await worker(4, true, (ms) => ms)
  const quick = []
  for (let i = 0; i < 100; i++) {
    await load(1, 20, 90_000)
    quick.push(...(await load(4, 20, 2)))
  }
  await crew.sim.run(1_000)
  t.equal(successes(quick), quick.length)
})

t.test('a handler that awaits a backend and then blocks briefly recovers after a backend outage', async (t) => {
  const crew = await Crew.of(2)
  const upAt = crew.sim.now() + 3_000
  crew.work(1).serve('quote', async () => {
    await crew.sleep(1, Math.max(600, Math.ceil(upAt - crew.sim.now())))
    crew.sim.pause(1, 4)
  })
  const calls = []
  for (let i = 0; i < 400; i++) {
    await crew.sim.run(20)
    calls.push(crew.watch(crew.work(0).request('quote', null, { timeout: 1_000 })))
  }
  await crew.sim.run(1_000)
  t.equal(successes(calls.slice(200)), 200)
})

t.test('load shedding never drops pushed calls or streams, and preserves the order for a routing key', async (t) => {
  const begun: number[] = []
  const { crew, call } = await worker(1, true, (ms) => (ms < 100 && begun.push(ms), ms))
  call(500)
  for (let i = 0; i < 8; i++) call(90_000, 700 + 200 * i)
  const [work, options] = [crew.work(0), { select: { key: 'a' }, timeout: 2_500 }]
  const shed = [crew.watch(work.request('work', 1, options))]
  crew.watch(work.stream('work', 2, options)[Symbol.asyncIterator]().next())
  shed.push(crew.watch(work.request('work', 3, options)))
  for (const input of [4, 5]) crew.watch(work.push('work', input, options))
  crew.watch(work.request('work', 6, options))
  await crew.sim.run(3_000)
  t.strictSame(begun, [2, 4, 5, 6])
  for (const { error } of shed) t.match(error, { code: 'ERR_TIMEOUT', maybeExecuted: false })
})

t.test('a call is not shed if it has a longer timeout than the calls that timed out', async (t) => {
  const { crew, call, load } = await worker(1, false, (ms) => ms)
  await load(100, 25, 1_100)
  const patient = [call(10, 4_000), call(10, 0)]
  await crew.sim.run(4_000)
  t.equal(successes(patient), 2)
})

t.test('non-blocking handlers are not throttled even when all their calls time out', async (t) => {
  const crew = await Crew.of(2)
  let begun = 0
  crew.work(1).serve('poll', () => (begun++, crew.sleep(1, 1_500)))
  await crew.sim.run(100)
  const behind = []
  for (let sent = 1; sent <= 200; sent++) {
    crew.watch(crew.work(0).request('poll', null, { timeout: 1_000 }))
    await crew.sim.run(25)
    behind.push(sent - begun)
  }
  t.equal(Math.max(...behind), 0)
})

long('a worker yields to the event loop between blocking calls when many entities open concurrently', async (t) => {
  const peer = await new Telepathine(0).start().joined()
  t.teardown(() => peer.stop())
  let inTurn = 0
  const block = (): number => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60)
    setImmediate(() => (inTurn = 0))
    return ++inTurn
  }
  const entities = new Entities(new Dispatcher(peer), defineEntity('key', { methods: { block } }))
  const places = await Promise.all(Array.from({ length: 10 }, (_, key) => entities.get(`${key}`).block()))
  t.ok(Math.max(...places) <= 4, places.join())
})
