import t from 'tap'
import type { Dispatcher, EnqueueOptions } from '../../lib/work/index.js'
import { long } from '../fixtures/long.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { forEver, queuedCrew } from '../work/fixtures/simulated.js'

const range = (count: number): number[] => Array.from({ length: count }, (_, n) => n)
const codeOf = (work: Dispatcher, token: string): Promise<unknown> =>
  work.outcome(token).then(
    () => 'done',
    ({ code }: NodeJS.ErrnoException) => code,
  )

/** Enqueues jobs from peer 0, then crashes their worker on peer 1 `losses` times. */
async function afterCrashes(jobs: readonly (readonly [name: string, options?: EnqueueOptions])[], losses = 2) {
  const made = await queuedCrew(3)
  const { crew, sim, restart } = made
  const work = crew.work(0)
  const tokens = await Promise.all(jobs.map(([name, options], n) => work.enqueue(name, n, options)))
  const names = new Set(jobs.map(([name]) => name))
  for (const _ of range(losses)) {
    const worker = restart(1)
    for (const name of names) worker.serve(name, forEver, { durable: true, concurrency: 10_000 })
    await sim.run(10)
    sim.crash(1)
    await sim.run(10)
  }
  /** The input and start time of each handler call. */
  const begun: [input: unknown, ms: number][] = []
  const beganAt = sim.now()
  const serve = (at: number, takesMs: number, concurrency = 256): Dispatcher => {
    const worker = restart(at)
    const handle = (input: unknown): Promise<void> => {
      begun.push([input, Math.round(sim.now() - beganAt)])
      return crew.sleep(at, takesMs)
    }
    for (const name of names) worker.serve(name, handle, { durable: true, concurrency })
    return worker
  }
  return { ...made, work, tokens, begun, serve }
}

const jobsOf = (count: number, options?: EnqueueOptions) => range(count).map(() => ['a', options] as const)

for (const [workers, killsInMs, healthyMs, test] of [
  [1, 0, 100, long],
  [2, 0, 100, t.test],
  [2, 50, 100, long],
  [1, 0, 200_000, t.test],
] as const) {
  const title = `${workers} workers, a crash after ${killsInMs} ms, ${healthyMs} ms per healthy job`
  void test(`only the job that kills its workers becomes a dead letter: ${title}`, async (t) => {
    const { crew, sim, restart } = await queuedCrew(1 + workers)
    const work = crew.work(0)
    const count = healthyMs > 100 ? 2 : 600
    const healthy = await Promise.all(range(count).map((n) => work.enqueue('healthy', n, { priority: n % 2 })))
    const guilty = await work.enqueue('guilty')
    const start = (at: number): void => {
      const worker = restart(at)
      const crash = (): void => {
        sim.crash(at)
        crew.peer(0).after(10, () => start(at))
      }
      const kill = (): Promise<never> => {
        if (killsInMs === 0) crash()
        else crew.peer(at).after(killsInMs, crash)
        return forEver()
      }
      worker.serve('healthy', () => crew.sleep(at, healthyMs), { durable: true })
      worker.serve('guilty', kill, { durable: true })
    }
    for (const at of range(workers)) start(1 + at)
    const codes = crew.watch(Promise.all([guilty, ...healthy].map((token) => codeOf(work, token))))
    for (let ms = 0; !codes.isSettled && ms < 1_000_000; ms += 5_000) await sim.run(5_000)
    t.strictSame(codes.value, ['ERR_PEER_LOST', ...healthy.map(() => 'done')])
    const message = 'the worker was lost during the last attempt (attempt 5'
    t.match(await work.dead('guilty'), [{ attempts: 5, error: { message } }])
  })
}

t.test('quarantined jobs start one at a time across all job names, with a single warning', async (t) => {
  const { sim, begun, serve } = await afterCrashes([['a'], ['b'], ['a'], ['b', { priority: 1 }]])
  const warnings = await captureWarnings(() => (serve(1, 100), sim.run(1_000)))
  t.strictSame(
    begun,
    [3, 0, 1, 2].map((input, at) => [input, 100 * at]),
  )
  t.equal(warnings.filter((text) => text.includes('lost their worker twice')).length, 1)
  t.match(warnings.join(), /one per minute.*deploy without a SIGTERM handler.*stopOnSignals/)
})

t.test('the next quarantined job starts after a minute, even if the previous one still runs', async (t) => {
  const { sim, begun, serve } = await afterCrashes(jobsOf(3))
  serve(1, 500_000)
  await sim.run(130_000)
  t.strictSame(
    begun,
    range(3).map((n) => [n, 60_000 * n]),
  )
})

t.test('a waiting quarantined job uses no slot or attempt, and another worker can take it', async (t) => {
  const { sim, work, tokens, begun, serve } = await afterCrashes(jobsOf(3))
  serve(1, 10_000, 2)
  await sim.run(100)
  await work.enqueue('a', 'ordinary')
  await sim.run(100)
  serve(2, 10_000, 2)
  await sim.run(100)
  t.strictSame(begun.flat(), [0, 0, 'ordinary', 100, 1, 200])
  for (const at of [1, 2]) sim.crash(at)
  await sim.run(100)
  t.match(await work.job(tokens[2]!), { state: 'waiting', attempts: 2 })
})

t.test('a backlog of ordinary jobs does not starve quarantined ones', async (t) => {
  const { sim, work, begun, serve } = await afterCrashes(jobsOf(3))
  await Promise.all(range(100).map(() => work.enqueue('a', 'ordinary')))
  serve(1, 100, 1)
  await sim.run(650)
  t.strictSame(
    begun.map(([input]) => input).filter((input) => input !== 'ordinary'),
    [0, 1, 2],
  )
})

t.test('quarantined jobs respect pauses and rate limits', async (t) => {
  const { sim, work, begun, serve } = await afterCrashes(jobsOf(4))
  serve(1, 100)
  await sim.run(50)
  await work.pause('a')
  await work.limit('a', 1)
  await sim.run(950)
  await work.resume('a')
  await sim.run(5_000)
  t.strictSame(begun.flat(), [0, 0, 1, 1_000, 2, 2_000, 3, 3_000])
})

t.test('a waiting quarantined job can expire or be cancelled', async (t) => {
  const expiresAt = (await queuedCrew(1)).sim.now() + 5_000
  const { crew, sim, work, tokens, begun, serve } = await afterCrashes([['a'], ['a', { expiresAt }], ['a'], ['a']])
  serve(1, 10_000)
  await crew.value(work.cancel(tokens[2]!))
  await sim.run(30_000)
  t.strictSame(begun.flat(), [0, 0, 3, 10_000])
  const codes = await crew.value(Promise.all(tokens.map((token) => codeOf(work, token))))
  t.strictSame(codes, ['done', 'ERR_TIMEOUT', 'ERR_ABORTED', 'done'])
  t.strictSame(await work.queues(), [])
})

t.test('handler errors and a graceful shutdown do not count toward quarantine', async (t) => {
  const { crew, sim, restart, begun, serve } = await afterCrashes(jobsOf(3, { backoff: 1 }), 1)
  const worker = restart(2)
  worker.serve('a', (_, { attempt }) => (attempt < 4 ? Promise.reject(new Error('no')) : forEver()), { durable: true })
  await sim.run(100)
  await crew.value(worker.stop({ grace: 0 }))
  serve(1, 100)
  await sim.run(1)
  t.equal(begun.length, 3)
})

t.test('a job is quarantined after two worker crashes, even if its handler threw in between', async (t) => {
  const { sim, restart, begun, serve } = await afterCrashes(jobsOf(3, { backoff: 1 }), 1)
  restart(1).serve('a', (_, { attempt }) => (attempt < 3 ? Promise.reject(new Error('no')) : forEver()), {
    durable: true,
  })
  await sim.run(100)
  serve(1, 100)
  await sim.run(50)
  t.equal(begun.length, 1)
})

t.test('retry() takes a job out of quarantine', async (t) => {
  const { sim, work, tokens, begun, serve } = await afterCrashes(jobsOf(3, { attempts: 2 }))
  serve(1, 100)
  await sim.run(10)
  t.strictSame(await Promise.all(tokens.map((token) => work.retry(token))), [true, true, true])
  await sim.run(10)
  t.equal(begun.length, 3)
})
