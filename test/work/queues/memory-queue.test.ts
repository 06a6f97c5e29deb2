import t from 'tap'
import { openQueue, type QueueFaults } from '../../../lib/work/index.js'
import { forEver, queuedCrew } from '../fixtures/simulated.js'

t.test('delays, schedules and outcome expiry follow virtual time', async (t) => {
  const { crew, sim } = await queuedCrew(2, { keep: 5_000 })
  const begun: number[] = []
  let ticks = 0
  crew.work(1).serve('late', () => begun.push(sim.now()), { durable: true })
  crew.work(1).serve('tick', () => void ticks++, { durable: true })
  const dueAt = sim.now() + 10_000
  const token = await crew.work(0).enqueue('late', '', { delay: 10_000 })
  await crew.work(0).schedule('tick', 1_000)
  await sim.run(10_500)
  t.strictSame(
    begun.map((at) => at >= dueAt && at < dueAt + 5),
    [true],
  )
  t.equal(ticks, 10)
  t.strictSame(await crew.work(0).peek(token), { value: 1 })
  await sim.run(6_000)
  t.equal(await crew.work(0).peek(token), undefined)
})

t.test("a peer's jobs and locks are released when it crashes, but not when it stalls", async (t) => {
  const { crew, sim, queue, restart } = await queuedCrew(2)
  crew.work(1).serve('held', forEver, { durable: true })
  void queue.of(crew.peer(1)).lock('x', forEver)
  const token = await crew.work(0).enqueue('held')
  await sim.run(10)
  crew.work(0).serve('held', (_, { attempt }) => attempt, { durable: true })
  const [outcome, locked] = [crew.watch(crew.work(0).outcome(token)), crew.watch(queue.lock('x', () => 'next'))]
  sim.pause(1, 8_000)
  await sim.run(9_000)
  t.notOk(outcome.isSettled || locked.isSettled)
  const old = crew.work(1)
  sim.crash(1)
  t.strictSame([await crew.value(outcome), await crew.value(locked)], [2, 'next'])
  const unanswered = crew.watch(old.queues())
  t.equal(await crew.value(restart(1).outcome(token)), 2)
  t.notOk(unanswered.isSettled, 'a dead process gets no responses')
  await queue.close()
})

t.test('a running job is redelivered after the only peer crashes and restarts', async (t) => {
  const { crew, sim, restart } = await queuedCrew(1)
  crew.work(0).serve('held', forEver, { durable: true })
  const token = await crew.work(0).enqueue('held')
  await sim.run(10)
  restart(0).serve('held', (_, { attempt }) => attempt, { durable: true })
  t.equal(await crew.value(crew.work(0).outcome(token)), 2)
})

t.test('injected faults can target one peer, and about half of the failed operations still take effect', async (t) => {
  const { crew, sim, queue } = await queuedCrew(2)
  const waiting = async (): Promise<number> => (await crew.work(1).queues())[0]?.waiting ?? 0
  const own = queue.of(crew.peer(0))
  own.setFaults({ failures: 1 })
  const results = await Promise.allSettled(Array.from({ length: 200 }, () => crew.work(0).enqueue('x')))
  t.ok(results.every(({ status }) => status === 'rejected'))
  const stored = await waiting()
  t.ok(stored > 70 && stored < 130, `${stored}`)
  own.setFaults({ isAway: true })
  await t.rejects(crew.work(0).enqueue('x'), { code: 'ERR_QUEUE', message: /unreachable/ })
  await t.rejects(crew.work(0).queues(), { code: 'ERR_QUEUE' })
  t.equal(await waiting(), stored)
  own.setFaults({ latencyMs: [20, 20] })
  await sim.run(1)
  t.equal((await crew.settles(crew.work(0).enqueue('x'))).tookMs, 40)
  for (const bad of [{ failures: 2 }, { latencyMs: 5 }, { latencyMs: [2, 1] }, { loss: 1 }, { isAway: 1 }]) {
    t.throws(() => queue.setFaults(bad as QueueFaults), { code: 'ERR_OPTION' })
  }
})

t.test('the same random seed produces the same tokens and job order, even with injected faults', async (t) => {
  const run = async (seed: number): Promise<string[]> => {
    const { crew, sim, queue } = await queuedCrew(2, { seed })
    const events: string[] = []
    for (const at of [0, 1]) {
      crew.work(at).serve('x', (n: number) => events.push(`${at} ${n} ${sim.now()}`), { durable: true, concurrency: 2 })
    }
    queue.setFaults({ failures: 0.2, latencyMs: [1, 20] })
    for (let n = 0; n < 20; n++)
      crew
        .work(0)
        .enqueue('x', n)
        .then(
          (token) => events.push(token),
          () => undefined,
        )
    await sim.run(3_000)
    return events
  }
  const first = await run(1)
  t.ok(first.length > 20)
  t.strictSame(await run(1), first)
  t.strictNotSame(await run(2), first)
})

t.test('a stopped peer leaves no timers running, and closing the queue rejects a pending outcome()', async (t) => {
  const { crew, sim, queue } = await queuedCrew(2)
  crew.work(0).serve('x', () => 1, { durable: true })
  const token = await crew.work(0).enqueue('x', '', { delay: 60_000 })
  await crew.peer(0).stop()
  t.strictSame(sim.violations, [])
  await Promise.all([t.rejects(crew.work(1).outcome(token), { code: 'ERR_STOPPED' }), queue.close()])
})

t.test('each in-memory queue is independent and does not support backup()', async (t) => {
  await using one = await openQueue('memory:')
  await using other = await openQueue('memory:')
  t.equal(await one.lock('x', () => other.lock('x', () => 'free', { wait: 0 })), 'free')
  await t.rejects(one.backup('copy'), { code: 'ERR_OPTION', message: /memory: cannot be copied/ })
  await t.rejects(openQueue('memory:name'), { code: 'ERR_OPTION', message: /, memory:, .*, got/ })
  t.throws(() => one.of({} as never), { code: 'ERR_OPTION', message: /^peer must be/ })
})
