import { fork, type ChildProcess, type StdioOptions } from 'node:child_process'
import { extname } from 'node:path'
import t, { type Test } from 'tap'
import type { Engine, EngineConsumer } from '../../../lib/queue/engine.js'
import { Queue } from '../../../lib/queue/queue.js'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { childEnv, loaderFlags } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { contract } from '../../queue/fixtures/contract.js'
import { Faults, faulty } from '../../queue/fixtures/faulty.js'
import { memoryQueue } from '../../queue/fixtures/memory.js'
import type { TestQueue } from '../../queue/fixtures/workshop.js'
import { folder, peerWith } from '../fixtures/queued.js'
import type { WorkerReport } from '../fixtures/worker-process.js'

t.setTimeout(fileTimeoutMs)

/** A child process that runs jobs from the queue and reports its activity. */
class WorkerProcess {
  readonly child: ChildProcess
  readonly reports: WorkerReport[] = []

  constructor(t: Test, url: string, seed: string) {
    const script = new URL(`../fixtures/worker-process${extname(import.meta.url)}`, import.meta.url)
    const stdio: StdioOptions = ['ignore', 'inherit', 'inherit', 'ipc']
    this.child = fork(script, [url, seed], { execArgv: loaderFlags, env: childEnv(), stdio })
    this.child.on('message', (report: WorkerReport) => this.reports.push(report))
    t.teardown(() => this.signal('SIGKILL'))
  }

  signal(how: NodeJS.Signals): void {
    if (this.child.exitCode === null && this.child.signalCode === null) this.child.kill(how)
  }

  async began(token?: string): Promise<WorkerReport> {
    const find = (): WorkerReport | undefined =>
      this.reports.find((each) => each.what === 'began' && (token === undefined || each.token === token))
    await until(() => find() !== undefined)
    return find() as WorkerReport
  }
}

t.test('durable jobs tolerate engine failures, delays and duplicate deliveries', async (t) => {
  const newQueue = async (): Promise<TestQueue> => {
    const [queue, faults] = [memoryQueue(), new Faults(7)]
    return { ...queue, open: async () => new Queue('faulty', faulty(await queue.open(), faults)) }
  }
  await contract(t, newQueue, { hasPriorities: true, countsAll: true, knowsJobs: true, isFaulty: true })
})

t.test("a frozen worker keeps its job, but a killed worker's job moves to another worker", async (t) => {
  const url = `file://${await folder(t)}`
  const { peer, work } = await peerWith(t, await openQueue(url))
  const [first, second] = [new WorkerProcess(t, url, peer.name), new WorkerProcess(t, url, peer.name)]
  await Promise.all([first, second].map((each) => until(() => each.reports.length > 0)))
  await until(() => peer.livePeers().length === 2)
  const waits = await work.enqueue('wait', 'a')
  await until(() => [first, second].some(({ reports }) => reports.some(({ what }) => what === 'began')))
  const [holder, other] = first.reports.some(({ what }) => what === 'began') ? [first, second] : [second, first]
  // A frozen process doesn't respond, so the other peers declare it dead.
  holder.signal('SIGSTOP')
  await until(() => peer.deadPeers().length === 1)
  t.equal(await work.peek(waits), undefined)
  t.equal(
    other.reports.some(({ what }) => what === 'began'),
    false,
    'no other worker starts it',
  )
  t.match((await work.jobs('wait', { state: 'running' })).jobs, [{ token: waits }], 'it is listed without a response')
  holder.signal('SIGCONT')
  await until(() => peer.livePeers().length === 2)
  holder.signal('SIGKILL')
  const again = await other.began()
  t.equal(again.attempt, 2)
  other.child.send('release')
  t.equal(await work.outcome(waits), again.pid)
})

t.test('a synchronous handler keeps its job while it blocks the event loop', async (t) => {
  const url = `file://${await folder(t)}`
  const { peer, work } = await peerWith(t, await openQueue(url))
  const [first, second] = [new WorkerProcess(t, url, peer.name), new WorkerProcess(t, url, peer.name)]
  await Promise.all([first, second].map((each) => until(() => each.reports.length > 0)))
  // Block for long enough that the other peers declare the worker dead.
  const token = await work.enqueue('block', 4_500)
  const pid = await work.outcome(token)
  const begun = [...first.reports, ...second.reports].filter(({ what }) => what === 'began')
  t.strictSame(
    begun.map((each) => each.pid),
    [pid],
    'it started once',
  )
})

t.test('a job becomes a dead letter if every attempt kills its worker process', async (t) => {
  const url = `file://${await folder(t)}`
  const { peer, work } = await peerWith(t, await openQueue(url))
  const token = await work.enqueue('suicide', '', { attempts: 2 })
  for (let i = 0; i < 2; i++) {
    const worker = new WorkerProcess(t, url, peer.name)
    await until(() => worker.child.signalCode !== null)
  }
  const last = new WorkerProcess(t, url, peer.name)
  await t.rejects(work.outcome(token), { code: 'ERR_PEER_LOST' })
  t.equal(last.child.signalCode, null, 'there is no third attempt')
  t.match(await work.dead('suicide'), [{ token, attempts: 2, error: { code: 'ERR_PEER_LOST' } }])
})

t.test('a job delivered to a worker that has withdrawn the service goes to another worker', async (t) => {
  const { open } = memoryQueue()
  const [one, two] = [await open(), await open()]
  const engine = faulty(one, new Faults(1), { isQuiet: true })
  let late: EngineConsumer | undefined
  let deliveries = 0
  const consume: Engine['consume'] = async (service, concurrency, deliver) => {
    late = await engine.consume(service, concurrency, (delivery) => {
      deliveries++
      deliver(delivery)
    })
    return { stop: async () => undefined }
  }
  const a = await peerWith(t, new Queue('late', { ...engine, consume }))
  const b = await peerWith(t, two, [a.peer.name])
  const withdraw = a.work.serve('contested', () => 'by a', { durable: true })
  await until(() => late !== undefined)
  await withdraw()
  const token = await a.work.enqueue('contested', '')
  await until(() => deliveries > 0)
  await late?.stop()
  b.work.serve('contested', (_, { attempt }) => `by b, attempt ${attempt}`, { durable: true })
  t.equal(await b.work.outcome(token), 'by b, attempt 1')
})
