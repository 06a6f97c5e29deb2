import t from 'tap'
import { type Dispatcher, openQueue } from '../../../lib/work/index.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { folder, peerWith } from '../fixtures/queued.js'
import { scheduleContract } from '../fixtures/schedule-contract.js'
import { queuedCrew } from '../fixtures/simulated.js'
import { runTicks } from '../fixtures/ticks.js'

const dayMs = 86_400_000

/** Serves a job name. Returns an array that collects the scheduled time of each job as it starts. */
function timesOf(work: Dispatcher, name: string): number[] {
  const times: number[] = []
  work.serve(name, (_, { key = '' }) => void times.push(Date.parse(key.slice(-24))), { durable: true })
  return times
}

t.test('a file queue satisfies the schedule contract', async (t) => {
  const url = `file:${await folder(t)}`
  await scheduleContract(t, () => openQueue(url))
})

t.test('an in-memory queue satisfies the schedule contract', async (t) => {
  const queue = await openQueue('memory:')
  t.teardown(() => queue.close())
  await scheduleContract(t, async (peer) => queue.of(peer))
})

t.test('enqueues exactly one job per second while processes start and exit', async (t) => {
  const url = `file:${await folder(t)}`
  const result = await runTicks(() => openQueue(url), 40, 1)
  t.match(result, { missing: 0, doubled: 0 })
  t.ok(result.processes > 1)
})

t.test('any peer can run, list, pause, resume and remove a schedule', async (t) => {
  const url = `file:${await folder(t)}`
  const a = await peerWith(t, await openQueue(url))
  const b = await peerWith(t, await openQueue(url), [a.peer.name])
  const done: unknown[] = []
  b.work.serve(
    'report',
    (input: unknown, { key }) => {
      done.push([input, key])
      if (done.length === 1) throw new Error('no paper')
      return 'printed'
    },
    { durable: true },
  )
  const before = Date.now()
  await a.work.schedule('report', '0 3 * * *', { to: 'all' }, { timeZone: 'Europe/Berlin', attempts: 1 })
  const [info] = await b.work.schedules()
  t.match(info, { name: 'report', when: '0 3 * * *', timeZone: 'Europe/Berlin', missed: 'last', isPaused: false })
  t.ok((info?.nextAt ?? 0) > before)
  t.equal(info?.lastAt, undefined)
  const token = (await b.work.runSchedule('report')) as string
  await t.rejects(a.work.outcome(token), { code: 'ERR_HANDLER' })
  t.strictSame(done, [[{ to: 'all' }, undefined]])
  t.match(await a.work.schedules(), [{ lastToken: token, lastOutcome: 'failed', lastError: { message: 'no paper' } }])
  t.equal(await a.work.pauseSchedule('report'), true)
  t.match(await b.work.schedules(), [{ isPaused: true, nextAt: undefined }])
  await b.work.schedule('report', 1_000, 'new')
  t.match(await b.work.schedules(), [{ isPaused: true, when: 1_000 }], 'a new definition does not end the pause')
  t.equal(await b.work.resumeSchedule('report'), true)
  await until(() => done.length > 2)
  const [, ...seconds] = done as [unknown, string][]
  for (const [input, key] of seconds) t.match([input, key], ['new', /^schedule:\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.000Z$/])
  t.equal(new Set(seconds.map(([, key]) => key)).size, seconds.length)
  t.equal(await a.work.unschedule('report'), true)
  t.strictSame(await b.work.schedules(), [])
  for (const act of ['unschedule', 'pauseSchedule', 'resumeSchedule'] as const) {
    t.equal(await a.work[act]('report'), false)
  }
  t.equal(await a.work.runSchedule('report'), undefined)
})

t.test('rejects invalid schedules', async (t) => {
  const { work } = await peerWith(t, await openQueue(`file:${await folder(t)}`))
  const refused = { code: 'ERR_OPTION' }
  await t.rejects(work.schedule('x', 'tomorrow'), refused)
  await t.rejects(work.schedule('x', 1), refused)
  await t.rejects(work.schedule('x', 1_000, 1, { missed: 'some' as never }), refused)
  await t.rejects(work.schedule('x', 1_000, 1, { delay: 5 } as never), refused)
  await t.rejects(work.schedule('x', 1_000, 1, { attempts: 0 }), refused)
  await t.rejects(work.schedule('x', '0 0 31 4 *'), refused)
  const wrong = [{ id: '' }, { id: 7 }, { id: '\0x' }, { overlap: true }, { expiresAfter: 60 }, { expiresAfter: 2e12 }]
  for (const options of wrong) await t.rejects(work.schedule('x', 1_000, 1, options as never), refused)
  for (const id of ['\0identity', 'x'.repeat(5_000)]) t.equal(await work.unschedule(id), false)
  await t.rejects(work.schedule('', 1_000), { code: 'ERR_KEY' })
  await t.rejects(work.schedule('x', 1_000, 'x'.repeat(70_000)), { code: 'ERR_TOO_LARGE' })
  t.strictSame(await work.schedules(), [])
})

for (const missed of ['last', 'all', 'none'] as const) {
  t.test(`with missed: ${missed}, a clock that jumps 30 days ahead for two seconds has no effect`, async (t) => {
    const { crew, sim } = await queuedCrew(1)
    const times = timesOf(crew.work(0), 'tick')
    await crew.work(0).schedule('tick', 1_000, undefined, { missed })
    await sim.run(2_000)
    sim.skewClock(0, 30 * dayMs)
    await sim.run(2_000)
    sim.skewClock(0, -30 * dayMs)
    await sim.run(4_000)
    t.ok(times.length >= 7)
    t.strictSame(
      times,
      times.map((_, at) => (times[0] as number) + at * 1_000),
    )
    t.ok((times.at(-1) as number) <= sim.now())
  })
}

for (const isDefinedAhead of [false, true]) {
  t.test(`a schedule ${isDefinedAhead ? 'defined' : 'run'} during a clock jump resumes afterwards`, async (t) => {
    const { crew, sim } = await queuedCrew(1)
    const work = crew.work(0)
    const times = timesOf(work, 'tick')
    if (!isDefinedAhead) await work.schedule('tick', 1_000)
    sim.skewClock(0, 30 * dayMs)
    if (isDefinedAhead) await work.schedule('tick', 1_000)
    await sim.run(12_000)
    t.ok(times.some((at) => at > sim.now() + dayMs))
    sim.skewClock(0, -30 * dayMs)
    const backAt = sim.now()
    const warnings = await captureWarnings(() => sim.run(5_100))
    t.equal(times.filter((at) => at > backAt && at <= backAt + 5_000).length, 5)
    t.equal(new Set(times).size, times.length)
    t.match(warnings, [/^the schedule "tick" has reached .* a clock is or was wrong/])
    t.ok(((await work.schedules())[0]?.nextAt as number) <= sim.now() + 1_000)
  })
}

t.test('a peer whose clock is behind does not enqueue duplicate jobs', async (t) => {
  const { crew, sim } = await queuedCrew(2, { keep: 1_000 })
  const times = timesOf(crew.work(0), 'tick')
  await crew.work(0).schedule('tick', 5_000, undefined, { missed: 'all' })
  await sim.run(100_000)
  sim.skewClock(1, -90_000)
  await captureWarnings(() => sim.run(20_000))
  t.equal(times.length, 24)
  t.equal(new Set(times).size, 24)
})

t.test('a slow queue or a stall does not make a peer skip scheduled jobs, even with missed: none', async (t) => {
  const { crew, sim, queue } = await queuedCrew(1)
  const work = crew.work(0)
  const date = new Date(sim.now() + 2_000)
  const ids = Array.from({ length: 300 }, (_, at) => `user ${at}`)
  await Promise.all(ids.map((id) => work.schedule(id, date, undefined, { missed: 'none' })))
  queue.setFaults({ latencyMs: [3_000, 3_000] })
  await sim.run(60_000)
  queue.setFaults({})
  t.equal((await work.queues()).filter(({ waiting }) => waiting === 1).length, ids.length, 'with a slow queue')

  await work.schedule('stalled', new Date(sim.now() + 1_000), undefined, { missed: 'none' })
  sim.pause(0, 30_000)
  await sim.run(45_000)
  t.equal((await work.jobs('stalled')).jobs.length, 1, 'with a blocked event loop')
})

t.test('with missed: none, occurrences are skipped while no peer is running', async (t) => {
  const { crew, sim, restart } = await queuedCrew(1)
  await crew.work(0).schedule('tick', 1_000, undefined, { missed: 'none' })
  sim.crash(0)
  await sim.run(60_000)
  const startAt = sim.now()
  const times = timesOf(restart(0), 'tick')
  await sim.run(2_000)
  t.ok(times.length >= 11)
  t.ok(Math.min(...times) >= startAt - 10_000)
})

t.test('with overlap: skip, one job runs at a time in the cluster despite queue failures', async (t) => {
  const { crew, sim, queue } = await queuedCrew(3)
  let [running, most, count] = [0, 0, 0]
  for (const [at, work] of crew.works.entries()) {
    work.serve(
      'slow',
      async () => {
        most = Math.max(most, ++running)
        count++
        await new Promise((resolve) => crew.peer(at).after(2_500, () => resolve(undefined)))
        running--
      },
      { durable: true, concurrency: 4 },
    )
    await work.schedule('slow', 1_000, undefined, { overlap: 'skip', missed: 'all' })
  }
  queue.setFaults({ failures: 0.1, latencyMs: [1, 20] })
  await sim.run(30_000)
  t.equal(most, 1)
  t.ok(count >= 6 && count <= 10, `${count} jobs`)
})

t.test('changing one schedule does not read all schedules from the queue', async (t) => {
  const { crew, queue } = await queuedCrew(1)
  const reads = t.capture(queue.of(crew.peer(0)).engine.records as object as { all(): unknown }, 'all')
  await crew.work(0).schedule('a', dayMs)
  await crew.work(0).pauseSchedule('a')
  await crew.work(0).runSchedule('a')
  t.equal(await crew.work(0).unschedule('a'), true)
  t.strictSame(reads(), [])
})

t.test('running processes recreate their schedules after the queue loses its data', async (t) => {
  const { crew, sim, queue } = await queuedCrew(3)
  const times = timesOf(crew.work(1), 'tick')
  for (const name of ['tick', 'paused', 'removed']) await crew.work(0).schedule(name, 1_000)
  await crew.work(2).schedule('ended', 1_000)
  await crew.work(1).pauseSchedule('paused')
  await crew.work(1).unschedule('removed')
  sim.crash(2)
  await sim.run(6_000)
  const records = queue.engine.records as NonNullable<typeof queue.engine.records>
  await Promise.all((await records.all()).map((record) => records.replace({ ...record, bytes: undefined }, [])))
  const warnings = await captureWarnings(() => sim.run(15_000))
  t.match(warnings, [/^the queue has lost its data. This process is redefining its \d schedules;/])
  t.ok(warnings.every((warning) => warning.startsWith('the queue has lost')))
  const listed = (await crew.work(1).schedules()).map(({ id, isPaused }) => [id, isPaused])
  t.strictSame(listed, [
    ['paused', true],
    ['tick', false],
  ])
  t.ok((times.at(-1) as number) > sim.now() - 1_100)
})
