import { Readable } from 'node:stream'
import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { systemClock } from '../../../lib/common/time/clock.js'
import { Telepathine } from '../../../lib/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { long } from '../../fixtures/long.js'
import { Throttle, withProbe } from '../../../lib/work/server/throttle.js'
import { Crew } from '../fixtures/crew.js'

/** A service whose process reads one message at a time, and runs cancelled tasks too. A probe takes it `probeMs`. */
async function blocking(probeMs: number, awaitMs = 0, how: 'request' | 'stream' = 'request') {
  const crew = await Crew.of(2)
  const ran = new Set<number>()
  let pipe: Promise<unknown> = Promise.resolve()
  const send = (ms: number) => (pipe = pipe.then(() => crew.sleep(1, ms)))
  const handler = ([id, ms, waitMs = awaitMs]: [number, number, number?], { signal }: { signal: AbortSignal }) => {
    ran.add(id)
    return Promise.race([
      waitMs === 0 ? send(ms) : crew.sleep(1, waitMs).then(() => send(ms)),
      new Promise((resolve) => signal.addEventListener('abort', resolve)),
    ])
  }
  crew.work(1).serve(
    'work',
    withProbe(handler, () => send(probeMs).then(() => true)),
    { concurrency: 32 },
  )
  await crew.sim.run(100)
  let ids = 0
  const notBegun: number[] = []
  const request = async (ms: number): Promise<unknown> => {
    const id = ids++
    const call = crew.work(0)[how]('work', [id, ms], { timeout: 1_000 })
    return (call instanceof Promise ? call : Readable.from(call).toArray()).catch(
      (error: { maybeExecuted: boolean }) => {
        if (!error.maybeExecuted) notBegun.push(id)
        throw error
      },
    )
  }
  /** Each call is retried once. */
  const load = async (count: number, everyMs: number, ms: number) => {
    const calls = []
    for (let i = 0; i < count; i++, await crew.sim.run(everyMs)) {
      calls.push(crew.watch(request(ms).catch(() => request(ms))))
    }
    return calls
  }
  return { crew, load, ran, notBegun }
}

for (const [probeMs, usualMs, how] of [
  [1, 60, 'request'],
  [300, 10, 'request'],
  [1, 60, 'stream'],
] as const) {
  t.test(`a blocked process sheds ${how}s as not begun, and recovers (a probe takes ${probeMs} ms)`, async (t) => {
    const { crew, load, ran, notBegun } = await blocking(probeMs, 0, how)
    await load(10, 100, 400)
    await load(100, 100, usualMs)
    const after = await load(30, 100, usualMs)
    await crew.sim.run(2_000)
    t.equal(after.filter(({ isSettled, error }) => isSettled && !error).length, 30)
    t.ok(notBegun.length > 0 && !notBegun.some((id) => ran.has(id)))
  })
}

t.test(
  'a process with four times its load keeps finishing calls, so retries cannot keep an overload going',
  async (t) => {
    const { crew, load } = await blocking(1)
    await load(150, 100, 200)
    const calls = await load(100, 100, 200)
    await crew.sim.run(2_000)
    const done = calls.filter(({ isSettled, error }) => isSettled && !error).length
    t.ok(done >= 45, `${done} of a possible 50`)
  },
)

for (const [awaitMs, deadlines] of [
  [5, 10],
  [200, 10],
  [400, 10],
  [700, 12],
]) {
  t.test(`an overload ends although each task awaits for ${awaitMs} ms before it blocks`, async (t) => {
    const { crew, load } = await blocking(1, awaitMs)
    await load(10, 100, 400)
    await load(10 * deadlines, 100, 60)
    const after = await load(30, 100, 60)
    await crew.sim.run(2_000)
    t.equal(after.filter(({ isSettled, error }) => isSettled && !error).length, 30)
  })
}

t.test('handlers that only wait keep their concurrency while all their calls expire', async (t) => {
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

t.test('a task that blocks past its deadline delays none of the slow tasks behind it', async (t) => {
  const { crew, load } = await blocking(1, 800)
  crew.watch(crew.work(0).request('work', [-1, 400], { timeout: 1_000 }))
  await crew.sim.run(1_100)
  const calls = await load(20, 50, 1)
  await crew.sim.run(1_000)
  t.equal(calls.filter(({ isSettled, tookMs }) => isSettled && tookMs < 1_000).length, 20)
})

t.test('a burst after an expired call begins whole, and in order', async (t) => {
  const { crew, load, ran } = await blocking(20)
  crew.watch(crew.work(0).request('work', [-1, 200], { timeout: 100 }))
  await crew.sim.run(500)
  const burst = await load(100, 0, 5)
  await crew.sim.run(1_000)
  t.equal(burst.filter(({ isSettled, error }) => isSettled && !error).length, 100)
  t.strictSame([...ran], [-1, ...burst.keys()])
})

for (const kind of ['a service', 'many keys of an entity']) {
  t.test(`retries do not keep up the overload of ${kind} whose code awaits and then blocks its peer`, async (t) => {
    const crew = await Crew.of(2)
    let blockMs = 0
    const compute = async (): Promise<void> => {
      await crew.sleep(1, 5)
      if (blockMs > 0) crew.sim.pause(1, blockMs)
    }
    const type = defineEntity('key', { methods: { compute } })
    const [entities] = [0, 1].map((at) => new Entities(crew.work(at), type, { host: at === 1 }))
    crew.work(1).serve('compute', compute)
    await crew.sim.run(6_000)
    const call = (at: number) =>
      kind === 'a service'
        ? crew.work(0).request('compute', null, { timeout: 1_000 })
        : entities.get(`${at % 60}`, { timeout: 1_000 }).compute()
    const load = async (count: number, ms: number) => {
      blockMs = ms
      const calls = []
      for (let i = 0; i < count; i++, await crew.sim.run(50)) {
        const retry = () => call(i)
        calls.push(crew.watch(call(i).catch(retry).catch(retry)))
      }
      return calls
    }
    await load(60, 0)
    await load(60, 200)
    await load(160, 30)
    const after = await load(40, 30)
    await crew.sim.run(3_000)
    t.equal(after.filter(({ isSettled, error, tookMs }) => isSettled && !error && tookMs < 1_000).length, 40)
  })
}

t.test('a call that ends just in time turns the throttle on only after a long wait in a blocked process', (t) => {
  const clock = { ...systemClock, now: () => 900, soon: () => () => undefined }
  const isOn = (beganAt: number, lagMs: number): boolean => {
    const throttle = new Throttle(() => undefined, clock)
    throttle.ended({ arrivedAt: 0, beganAt, dueAt: 1_000 }, 'returned', 900, lagMs)
    return throttle.isOn
  }
  t.strictSame([isOn(800, 120), isOn(800, 0), isOn(0, 120)], [true, false, false])
  t.end()
})

long('the blocking methods of keys that open together let the event loop turn', async (t) => {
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

for (const [awaitMs, timeout] of [
  [500, 3_000],
  [1_000, 6_000],
  [7_000, 30_000],
] as const) {
  t.test(`a burst of calls that only await for ${awaitMs} ms succeeds right after an overload`, async (t) => {
    const { crew, load } = await blocking(1)
    await load(100, 100, 200)
    const call = () => crew.watch(crew.work(0).request('work', [-1, 0, awaitMs], { timeout }))
    const burst = Array.from({ length: 30 }, call)
    await crew.sim.run(timeout + 100)
    t.equal(burst.filter(({ error }) => !error).length, 30)
  })
}
