import t from 'tap'
import { paced } from '../../../lib/work/server/pacer.js'
import { Crew } from '../fixtures/crew.js'

/** A service whose process reads one message at a time, and runs cancelled tasks too. A probe takes it `probeMs`. */
async function blocking(probeMs: number) {
  const crew = await Crew.of(2)
  const ran = new Set<number>()
  let pipe: Promise<unknown> = Promise.resolve()
  const send = (ms: number) => (pipe = pipe.then(() => crew.sleep(1, ms)))
  const handler = ([id, ms]: [number, number], { signal }: { signal: AbortSignal }) => {
    ran.add(id)
    return Promise.race([send(ms), new Promise((resolve) => signal.addEventListener('abort', resolve))])
  }
  crew.work(1).serve(
    'work',
    paced(handler, () => send(probeMs)),
    { concurrency: 32 },
  )
  await crew.sim.run(100)
  let ids = 0
  const notBegun: number[] = []
  const request = async (ms: number): Promise<unknown> => {
    const id = ids++
    return crew
      .work(0)
      .request('work', [id, ms], { timeout: 1_000 })
      .catch((error: { maybeExecuted: boolean }) => {
        if (!error.maybeExecuted) notBegun.push(id)
        throw error
      })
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

for (const [probeMs, usualMs] of [
  [1, 60],
  [300, 10],
] as const) {
  t.test(`the backlog of a blocked process is shed as not begun, and ends (a probe takes ${probeMs} ms)`, async (t) => {
    const { crew, load, ran, notBegun } = await blocking(probeMs)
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

t.test('a burst after an expired call begins whole, and in order', async (t) => {
  const { crew, load, ran } = await blocking(20)
  crew.watch(crew.work(0).request('work', [-1, 200], { timeout: 100 }))
  await crew.sim.run(500)
  const burst = await load(100, 0, 5)
  await crew.sim.run(1_000)
  t.equal(burst.filter(({ isSettled, error }) => isSettled && !error).length, 100)
  t.strictSame([...ran], [-1, ...burst.keys()])
})
