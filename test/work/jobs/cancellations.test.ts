import t from 'tap'
import { forEver, queuedCrew } from '../fixtures/simulated.js'

t.test('a canceled job stays canceled when its worker dies', async (t) => {
  const { crew, sim } = await queuedCrew(2)
  crew.work(1).serve('wipe', forEver, { durable: true })
  const token = await crew.work(0).enqueue('wipe')
  await sim.run(100)
  t.equal(await crew.value(crew.work(0).cancel(token)), true)
  sim.crash(1)
  crew.work(0).serve('wipe', () => t.fail('the job started again'), { durable: true })
  t.match(await crew.error(crew.work(0).outcome(token)), { code: 'ERR_ABORTED' })
  t.strictSame(await crew.work(0).queues(), [])
})

t.test('canceling or timing out a job closes the iterator that its handler returned and frees its slot', async (t) => {
  const { crew, sim } = await queuedCrew(2)
  let closed = 0
  const silent = { [Symbol.asyncIterator]: () => ({ next: forEver, return: () => closed++ }) }
  function* endless() {
    try {
      for (;;) yield 1
    } finally {
      closed++
    }
  }
  const work = crew.work(0)
  crew.work(1).serve('it', (isSilent) => (isSilent ? silent : endless()), { durable: true, concurrency: 1 })
  for (const isSilent of [true, false]) {
    for (const code of ['ERR_ABORTED', 'ERR_TIMEOUT']) {
      closed = 0
      const token = await work.enqueue('it', isSilent, code === 'ERR_TIMEOUT' ? { timeout: 3, attempts: 1 } : {})
      while (crew.work(1).stats.inflight === 0) await sim.run(1)
      if (code === 'ERR_ABORTED') await crew.value(work.cancel(token))
      await crew.error(work.outcome(token))
      await sim.run(100)
      t.has({ ...crew.work(1).stats, closed }, { inflight: 0, closed: 1 }, `${code}, silent: ${isSilent}`)
    }
  }
})

t.test('reports the outcome of a canceled job only after its handler has finished', async (t) => {
  const { crew, sim } = await queuedCrew(2)
  const events: string[] = []
  const withdraw = crew.work(1).serve(
    'tidy',
    async (_, { signal }) => {
      await new Promise((resolve) => signal.addEventListener('abort', resolve))
      await crew.sleep(1, 3_000)
      events.push('tidied')
      return 'too late'
    },
    { durable: true },
  )
  const token = await crew.work(0).enqueue('tidy')
  await sim.run(100)
  // Withdraw the service first, because the outcome must wait for the handler even during a withdrawal.
  void withdraw({ grace: 60_000 })
  for (const at of [0, 1])
    crew
      .work(at)
      .outcome(token)
      .catch(({ message }: Error) => events.push(message))
  t.equal(await crew.value(crew.work(0).cancel(token)), true)
  t.equal(await crew.value(crew.work(0).cancel(token)), false)
  await sim.run(5_000)
  t.strictSame(events, ['tidied', 'the job was cancelled', 'the job was cancelled'])
})

t.test('cancel() returns true only if the job ends up canceled, despite queue latency and crashes', async (t) => {
  const { crew, sim, queue, restart } = await queuedCrew(2)
  const work = crew.work(0)
  const serve = (): unknown =>
    crew.work(1).serve(
      'raced',
      async (n: number, { attempt }) => {
        await crew.sleep(1, 10)
        if (n % 3 === 0 && attempt === 1) throw new Error('again')
        return 'done'
      },
      { durable: true, concurrency: 3 },
    )
  serve()
  queue.setFaults({ latencyMs: [1, 8] })
  const raced = crew.watch(
    Promise.all(
      Array.from({ length: 90 }, async (_, n) => {
        await crew.sleep(0, 10 * n)
        const token = await work.enqueue('raced', n, { backoff: 20 })
        await crew.sleep(0, n)
        const expected = (await work.cancel(token)) ? 'ERR_ABORTED' : 'done'
        return { expected, got: await work.outcome(token).catch(({ code }: NodeJS.ErrnoException) => code) }
      }),
    ),
  )
  for (let crashes = 0; crashes < 3; crashes++) {
    await sim.run(230)
    restart(1)
    serve()
  }
  await sim.run(10_000)
  const pairs = await crew.value(raced)
  t.strictSame(
    pairs.filter(({ expected, got }) => expected !== got),
    [],
  )
  t.equal(new Set(pairs.map(({ got }) => got)).size, 2, 'both happen')
  t.strictSame(await crew.value(work.queues()), [], 'no job is left or miscounted')
})
