/**
 * The PostgreSQL workloads. Virtual time only advances on request, so that a queue's periodic work is never included in
 * a count.
 */
import { EventEmitter, once } from 'node:events'
import { get, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import express from 'express'
import expressSession from 'express-session'
import type { Dispatcher } from '../../lib/work/index.js'
import { CountedDatabase } from './probe/counted-database.js'
import type { WorkloadCluster } from './probe/workload-cluster.js'
import type { Counts } from './workload.js'

const runCount = 15
const input = 'v'.repeat(100)
/** How long two peers need to discover each other's queues. A queue's first periodic work happens later than this. */
const discoveryDelayMs = 500

export async function job(cluster: WorkloadCluster, url: string): Promise<Counts> {
  const database = new CountedDatabase(url)
  const work = await createDispatcher(cluster, database)
  work.serve('echo', (value) => value, { durable: true })
  await waitForDiscovery(cluster, database)
  return database.measureMedians(runCount, async () => work.outcome(await work.enqueue('echo', input)))
}

export async function delivery(cluster: WorkloadCluster, url: string): Promise<Counts> {
  const database = new CountedDatabase(url)
  const runJobs = await startProducerAndWorker(cluster, database, 256)
  return database.measureMedians(runCount, () => runJobs(1))
}

export async function backlog(cluster: WorkloadCluster, url: string): Promise<Counts> {
  const jobs = 30
  const database = new CountedDatabase(url)
  const runJobs = await startProducerAndWorker(cluster, database, 1)
  const { trips } = await database.measureMedians(3, () => runJobs(jobs))
  return { trips: trips / jobs }
}

export async function polling(cluster: WorkloadCluster, url: string): Promise<Counts> {
  const users = 50
  const database = new CountedDatabase(url)
  const work = await createDispatcher(cluster, database)
  await waitForDiscovery(cluster, database)
  const poll = async (token: string): Promise<void> => {
    const isDone = work.progress(token).then(() => true)
    // Advance virtual time while waiting, because the peer also sends itself a query about the job, and that response
    // is delivered by a timer.
    while (!(await Promise.race([isDone, database.waitUntilIdle()]))) cluster.time.step()
  }
  const { trips } = await database.measureMedians(1, async () => {
    // Polling needs no round trip, so include one that shows that the counting works.
    const token = await work.enqueue('import', input)
    for (let user = 0; user < users; user++) await poll(token)
  })
  return { trips }
}

export async function session(cluster: WorkloadCluster, url: string): Promise<Counts> {
  const database = new CountedDatabase(url)
  const queue = await cluster.library.openQueue(database.pool())
  const store = (await cluster.loadStores()).sessionStore(expressSession, queue.store('sessions'))
  const cookie = { maxAge: 86_400_000 }
  const server = express()
    .use(expressSession({ store, cookie, secret: 'cost', resave: false, saveUninitialized: false }))
    .get('/read', (request, response) => void response.json('savedAt' in request.session))
    .get('/write', (request, response) => {
      Object.assign(request.session, { savedAt: Date.now() })
      response.json(true)
    })
    .listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  const headers = { cookie: '' }
  const request = async (path: string): Promise<void> => {
    // Advance the clock, so that each request extends its session's expiry as it would in real time.
    cluster.time.step()
    const sent = get({ host: '127.0.0.1', port, path, headers, agent: false })
    const [response] = (await once(sent, 'response')) as [IncomingMessage]
    headers.cookie ||= response.headers['set-cookie']?.[0]?.split(';')[0] ?? ''
    if ((await text(response)) !== 'true') throw new Error(`${path} must find its session`)
  }
  await request('/write')
  const reading = await database.measureMedians(runCount, () => request('/read'))
  const writing = await database.measureMedians(runCount, () => request('/write'))
  return { reading: reading.trips, writing: writing.trips }
}

async function createDispatcher(cluster: WorkloadCluster, database: CountedDatabase): Promise<Dispatcher> {
  const queue = await cluster.library.openQueue(database.pool())
  return new cluster.library.Dispatcher(cluster.start(), { queue })
}

async function waitForDiscovery(cluster: WorkloadCluster, database: CountedDatabase): Promise<void> {
  for (let ms = 0; ms < discoveryDelayMs; ms++) {
    await database.waitUntilIdle()
    cluster.time.step()
  }
}

/** Returns a function that enqueues a batch of jobs and waits for their handlers to finish on another peer. */
async function startProducerAndWorker(cluster: WorkloadCluster, database: CountedDatabase, concurrency: number) {
  const [producer, worker] = [await createDispatcher(cluster, database), await createDispatcher(cluster, database)]
  const progress = new EventEmitter()
  let left = 0
  const handler = async (): Promise<void> => {
    // Keep the handler running until the database is idle. Otherwise, a race would decide which SQL statement stores
    // the job's outcome, and the counts would vary.
    await database.waitUntilIdle()
    if (--left === 0) progress.emit('done')
  }
  worker.serve('job', handler, { durable: true, concurrency })
  await waitForDiscovery(cluster, database)
  return (jobs: number): Promise<unknown> => {
    left = jobs
    return Promise.all([once(progress, 'done'), ...Array.from({ length: jobs }, () => producer.enqueue('job', input))])
  }
}
