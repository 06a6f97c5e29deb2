import t from 'tap'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { World } from '../../fixtures/world.js'
import { forEver } from '../fixtures/simulated.js'

/** Starts a producer that serves `mail` without `durable: true`. */
async function setUp() {
  const world = new World()
  const queue = await openQueue('memory:')
  const add = async (...seeds: string[]) => {
    const peer = await world.settle(world.peer(0, seeds).start().ready())
    return { peer, work: new Dispatcher(peer, { queue }) }
  }
  const { peer, work } = await add()
  const withdraw = work.serve('mail', String)
  /** Returns the warnings about a missing `durable: true` that `run` causes within 10 s. */
  const warnings = async (run: () => Promise<unknown>): Promise<string[]> => {
    const all = await captureWarnings(() => world.settle(run()).then(() => world.run(10_000)))
    return all.filter((text) => text.includes('durable: true'))
  }
  return { add, peer, work, withdraw, warnings }
}

t.test('warns once per job name if a process enqueues jobs that it serves without durable: true', async (t) => {
  const { work, warnings } = await setUp()
  work.serve('sms', String)
  const enqueue = () => Promise.all(['mail', 'mail', 'sms'].map((name) => work.enqueue(name)))
  t.match(await warnings(enqueue), { length: 2, 0: /"mail"/, 1: /"sms"/ })
  t.strictSame(await warnings(enqueue), [])
})

t.test('scheduled jobs also trigger the warning about a missing durable: true', async (t) => {
  const { work, warnings } = await setUp()
  t.equal((await warnings(() => work.schedule('mail', 1_000))).length, 1)
})

for (const options of [{}, { grace: 1_000 }]) {
  t.test(`there is no warning if a script calls stop(${JSON.stringify(options)}) right after enqueueing`, async (t) => {
    const { peer, work, warnings } = await setUp()
    t.strictSame(await warnings(() => work.enqueue('mail').then(() => peer.stop(options))), [])
  })
}

t.test('there is no warning about a job name that the process does not serve', async (t) => {
  const { work, warnings } = await setUp()
  t.strictSame(await warnings(() => work.enqueue('other')), [])
})

t.test('there is no warning if a worker joins right after the job was enqueued', async (t) => {
  const { add, peer, work, warnings } = await setUp()
  ;(await add(peer.name)).work.serve('mail', String, { durable: true })
  t.strictSame(await warnings(() => work.enqueue('mail', 1, { delay: 60_000 })), [])
})

for (const [state, handler] of Object.entries({ finished: String, running: forEver })) {
  t.test(`there is no warning if the job is ${state} on a worker outside the cluster`, async (t) => {
    const { add, work, warnings } = await setUp()
    ;(await add()).work.serve('mail', handler, { durable: true })
    t.strictSame(await warnings(() => work.enqueue('mail')), [])
  })
}

t.test('there is no warning if the process starts to consume the jobs itself', async (t) => {
  const { peer, work, withdraw, warnings } = await setUp()
  const run = async () => {
    const token = await work.enqueue('mail')
    await withdraw()
    work.serve('mail', String, { durable: true })
    await work.outcome(token)
    await peer.stop({ grace: 1_000 })
  }
  t.strictSame(await warnings(run), [])
})

t.test("a delayed job causes a warning only once it is due, without delaying other jobs' warnings", async (t) => {
  const { work, warnings } = await setUp()
  work.serve('sms', String)
  t.strictSame(
    await warnings(() => Promise.all(['mail', 'sms'].map((name) => work.enqueue(name, 1, { delay: 25_000 })))),
    [],
  )
  t.match(await warnings(() => work.enqueue('mail')), { length: 1, 0: /"mail"/ })
  t.match(await warnings(async () => undefined), { length: 1, 0: /"sms"/ })
})

t.test('there is no warning if a worker outside the cluster is backlogged or picks up a delayed job', async (t) => {
  const { add, work, warnings } = await setUp()
  const outside = (await add()).work
  outside.serve('mail', forEver, { durable: true, concurrency: 1 })
  outside.serve('sms', String, { durable: true })
  work.serve('sms', String)
  const run = async () => {
    for (let i = 0; i < 50; i++) await outside.enqueue('mail')
    await work.enqueue('mail')
    await work.enqueue('sms', 1, { delay: 4_000 })
  }
  t.strictSame(await warnings(run), [])
})

t.test('a paused or canceled job causes no warning, and does not suppress a later warning', async (t) => {
  const { work, warnings } = await setUp()
  t.strictSame(await warnings(async () => work.cancel(await work.enqueue('mail'))), [])
  t.strictSame(await warnings(() => work.pause('mail').then(() => work.enqueue('mail'))), [])
  t.equal((await warnings(() => work.resume('mail').then(() => work.enqueue('mail')))).length, 1)
})
