/**
 * Sets up the alternative job queues on PostgreSQL. Their `how` fields in `alternatives.ts` describe these settings.
 */
import { requireAlternative } from './alternatives.js'

/** The input of a job. */
export interface JobData {
  readonly text: string
  readonly sentAt: number
  /** Whether the job's handler never finishes. */
  readonly isEndless: boolean
}

export interface QueueOptions {
  readonly url: string
  readonly concurrency: number
  /**
   * Whether to enable the queue's optional checks for jobs whose worker has died. The checks run additional SQL
   * statements.
   */
  readonly fastRecovery: boolean
  /** The job handler, or undefined in a process that only enqueues jobs. */
  readonly handle: ((data: JobData) => Promise<void>) | undefined
}

export interface Producer {
  add(data: JobData): Promise<unknown>
  addAll(all: readonly JobData[]): Promise<unknown>
}

/** Number of connections per process. */
const poolSize = 25

/** The subsets of each library's API that this benchmark uses. */
interface BullMq {
  createPostgresBackend: unknown
  setDefaultBackendFactory(factory: unknown): void
  Queue: new (
    name: string,
    options: object,
  ) => {
    waitUntilReady(): Promise<unknown>
    add(name: string, data: JobData): Promise<unknown>
    addBulk(jobs: object[]): Promise<unknown>
  }
  Worker: new (
    name: string,
    work: (job: { data: JobData }) => Promise<void>,
    options: object,
  ) => { waitUntilReady(): Promise<unknown> }
}
interface PgBoss {
  on(event: 'error', listener: (error: Error) => void): void
  start(): Promise<unknown>
  createQueue(name: string, options: object): Promise<unknown>
  work(name: string, options: object, work: (jobs: { data: JobData }[]) => Promise<unknown>): Promise<unknown>
  send(name: string, data: JobData): Promise<unknown>
  insert(name: string, jobs: object[]): Promise<unknown>
}
interface Graphile {
  Logger: new (factory: () => () => void) => object
  run(options: object): Promise<unknown>
  makeWorkerUtils(options: object): Promise<{
    addJob(name: string, data: JobData): Promise<unknown>
    addJobs(jobs: object[]): Promise<unknown>
  }>
}

async function bullmqPostgres({ url, concurrency, handle }: QueueOptions): Promise<Producer> {
  const bullmq = requireAlternative<BullMq>('bullmq')
  bullmq.setDefaultBackendFactory(bullmq.createPostgresBackend)
  const connection = { connectionString: url, migrate: true, max: poolSize }
  if (handle !== undefined) {
    await new bullmq.Worker('echo', ({ data }) => handle(data), { connection, concurrency }).waitUntilReady()
    return noProducer
  }
  const queue = new bullmq.Queue('echo', { connection })
  await queue.waitUntilReady()
  return {
    add: (data) => queue.add('echo', data),
    addAll: (all) => queue.addBulk(all.map((data) => ({ name: 'echo', data }))),
  }
}

async function pgBoss({ url, concurrency, fastRecovery, handle }: QueueOptions): Promise<Producer> {
  const { PgBoss: Boss } = requireAlternative<{ PgBoss: new (options: object) => PgBoss }>('pg-boss')
  const checks = fastRecovery ? { superviseIntervalSeconds: 5, monitorIntervalSeconds: 5 } : {}
  const boss = new Boss({ connectionString: url, max: poolSize, useListenNotify: handle !== undefined, ...checks })
  boss.on('error', (error) => console.error(error))
  await boss.start()
  await boss.createQueue('echo', { notify: true, ...(fastRecovery && { heartbeatSeconds: 10 }) })
  if (handle !== undefined) {
    const options = { batchSize: concurrency, localConcurrency: 2, burstWhenBatchFull: true }
    await boss.work('echo', options, (jobs) => Promise.all(jobs.map(({ data }) => handle(data))).then(() => undefined))
  }
  return {
    add: (data) => boss.send('echo', data),
    addAll: (all) =>
      boss.insert(
        'echo',
        all.map((data) => ({ data })),
      ),
  }
}

async function graphile({ url, handle }: QueueOptions): Promise<Producer> {
  const { Logger, run, makeWorkerUtils } = requireAlternative<Graphile>('graphile-worker')
  const batching = { localQueue: { size: 500 }, completeJobBatchDelay: 0, failJobBatchDelay: 0 }
  const worker = { connectionString: url, concurrentJobs: poolSize - 1, maxPoolSize: poolSize, ...batching }
  const options = { preset: { worker }, logger: new Logger(() => () => undefined) }
  if (handle !== undefined) {
    await run({ ...options, taskList: { echo: handle }, parsedCronItems: [], noHandleSignals: true })
    return noProducer
  }
  const utils = await makeWorkerUtils(options)
  return {
    add: (data) => utils.addJob('echo', data),
    addAll: (all) => utils.addJobs(all.map((payload) => ({ identifier: 'echo', payload }))),
  }
}

const throwWorkerOnlyError = (): never => {
  throw new Error('this process only runs jobs')
}
const noProducer: Producer = { add: throwWorkerOnlyError, addAll: throwWorkerOnlyError }

export const postgresAlternatives = { bullmqPostgres, pgBoss, graphile }
