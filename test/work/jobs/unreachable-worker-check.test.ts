import sinon from 'sinon'
import t from 'tap'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { World } from '../../fixtures/world.js'
import { forEver } from '../fixtures/simulated.js'

const reads = {
  progress: (work: Dispatcher, token: string) => work.progress(token),
  job: (work: Dispatcher, token: string) => work.job(token),
  jobs: (work: Dispatcher) => work.jobs('it', { state: 'running' }),
}

/** Starts a worker without seeds and gives it a job that never finishes. */
async function setUp() {
  const world = new World()
  const queue = await openQueue('memory:')
  const add = async (...seeds: string[]) => {
    const peer = await world.settle(world.peer(0, seeds).start().ready())
    return { peer, work: new Dispatcher(peer, { queue }) }
  }
  const worker = await add()
  worker.work.serve('it', forEver, { durable: true, concurrency: 1 })
  const token = await world.settle(worker.work.enqueue('it'))
  await world.run(100)
  /** Returns the warnings about job progress that `run` causes within 3 s. */
  const warnings = async (run: () => Promise<unknown>): Promise<string[]> => {
    const all = await captureWarnings(() => world.settle(run()).then(() => world.run(3_000)))
    return all.filter((text) => text.includes('progress'))
  }
  return { world, queue, add, worker, token, warnings }
}

for (const [name, read] of Object.entries(reads)) {
  t.test(`${name}() warns once if the job is running on a worker outside the cluster`, async (t) => {
    const { add, token, warnings } = await setUp()
    const { work } = await add((await add()).peer.name)
    t.match(await warnings(() => read(work, token)), [/outside this cluster, or has crashed/])
    t.strictSame(await warnings(() => read(work, token)), [])
  })

  t.test(`${name}() warns about an unreachable worker even if the script shuts down immediately`, async (t) => {
    const { add, token, warnings } = await setUp()
    const { peer, work } = await add()
    t.equal((await warnings(() => read(work, token).then(() => peer.stop()))).length, 1)
  })
}

t.test('progress() warns about a job running outside the cluster even if the local peer is a worker', async (t) => {
  const { add, token, warnings } = await setUp()
  const { work } = await add()
  work.serve('it', forEver, { durable: true })
  t.equal((await warnings(() => work.progress(token))).length, 1)
})

t.test("job() does not warn while the local peer is still joining the worker's cluster", async (t) => {
  const { add, worker, token, warnings } = await setUp()
  const { work } = await add(worker.peer.name)
  t.strictSame(await warnings(async () => t.equal((await work.job(token))?.worker, undefined)), [])
})

t.test('there is no warning if the worker joins the cluster just after progress() is called', async (t) => {
  const { world, add, worker, token, warnings } = await setUp()
  const { peer, work } = await add()
  const connect = () => world.peer(0, [peer.name, worker.peer.name]).start()
  t.strictSame(await warnings(() => work.progress(token).then(connect)), [])
})

t.test('progress() does not warn about a job that is still waiting in the queue', async (t) => {
  const { add, warnings } = await setUp()
  const { work } = await add()
  t.strictSame(await warnings(async () => work.progress(await work.enqueue('it'))), [])
})

t.test('there is no warning if a job is waiting for a slot on a worker in the cluster', async (t) => {
  const { world, add, worker, warnings } = await setUp()
  worker.work.serve('busy', forEver, { durable: true, concurrency: 1 })
  await world.settle(worker.work.push('busy'))
  const token = await world.settle(worker.work.enqueue('busy'))
  await world.run(100)
  t.strictSame(await warnings(async () => t.equal((await worker.work.job(token))?.state, 'running')), [])
  const { work } = await add(worker.peer.name)
  t.strictSame(await warnings(() => work.progress(token)), [])
})

t.test('progress() reads the queue only once every 2 s, however many jobs are polled', async (t) => {
  const { world, add, queue } = await setUp()
  const { peer, work } = await add()
  const tokens = await world.settle(Promise.all(Array.from({ length: 50 }, () => work.enqueue('it'))))
  const find = sinon.spy(queue.of(peer).engine, 'find')
  for (let round = 0; round < 50; round++) {
    await world.settle(Promise.all(tokens.map((token) => work.progress(token))))
    await world.run(100)
  }
  t.equal(find.callCount, 3)
})

t.test('progress() warns about an unreachable worker even if the job was waiting when first polled', async (t) => {
  const { world, add, worker, warnings } = await setUp()
  worker.work.serve('later', forEver, { durable: true })
  const { work } = await add()
  const token = await world.settle(work.enqueue('later', 1, { delay: 500 }))
  t.strictSame(await warnings(() => work.progress(token)), [])
  t.equal((await warnings(() => work.progress(token))).length, 1)
})

t.test('progress() warns about an unreachable worker even if another job is always polled first', async (t) => {
  const { world, add, token, warnings } = await setUp()
  const { work } = await add()
  const waiting = await world.settle(work.enqueue('other'))
  const found: string[] = []
  for (let round = 0; round < 20; round++) {
    found.push(...(await warnings(() => Promise.all([waiting, token].map((each) => work.progress(each))))))
  }
  t.equal(found.length, 1)
})
