/** The interface and settings for queues with job groups, and its implementation for pg-boss. */
import { requireAlternative } from './alternatives.js'

export interface GroupJob {
  readonly group: string
  readonly text: string
  readonly sentAt: number
}

/** What a worker is tuned for. */
export type Goal = 'latency' | 'throughput'

export interface GroupQueue {
  add(job: GroupJob): Promise<unknown>
  addAll(jobs: readonly GroupJob[]): Promise<unknown>
  /** Starts as many jobs as one group may run, and never finishes them. */
  occupy(): Promise<void>
  /** Starts a worker, and resolves with a function that stops it once its jobs have finished. */
  work(goal: Goal, handle: (job: GroupJob) => Promise<void>): Promise<() => Promise<unknown>>
  close(): Promise<unknown>
}

export const name = 'deliver'
export const groupConcurrency = 5
/** How many jobs a worker runs concurrently. */
export const slots = { latency: 8, throughput: 256 }

/** The subset of pg-boss's API that this benchmark uses. */
interface PgBoss {
  on(event: 'error', listener: (error: Error) => void): void
  start(): Promise<unknown>
  stop(): Promise<unknown>
  createQueue(name: string, options: object): Promise<unknown>
  send(name: string, data: GroupJob, options: object): Promise<unknown>
  insert(name: string, jobs: object[]): Promise<unknown>
  fetch(name: string, options: object): Promise<unknown[]>
  work(name: string, options: object, work: (jobs: { data: GroupJob }[]) => Promise<void>): Promise<unknown>
  offWork(name: string, options: object): Promise<unknown>
}

/** A batch finishes as a whole, so batches only suit the short jobs of the throughput benchmark. */
const batchSizes = { latency: 1, throughput: 128 }

/** The `how` field in `alternatives.ts` describes these settings. */
export async function pgBossGroups(url: string): Promise<GroupQueue> {
  const { PgBoss: Boss } = requireAlternative<{ PgBoss: new (options: object) => PgBoss }>('pg-boss')
  const boss = new Boss({ connectionString: url, max: 25, useListenNotify: true, supervise: false, schedule: false })
  boss.on('error', (error) => console.error(error))
  await boss.start()
  await boss.createQueue(name, { notify: true })
  return {
    add: (job) => boss.send(name, job, { group: { id: job.group } }),
    addAll: (jobs) =>
      boss.insert(
        name,
        jobs.map((data) => ({ data, group: { id: data.group } })),
      ),
    async occupy() {
      const { length } = await boss.fetch(name, { batchSize: groupConcurrency, groupConcurrency })
      if (length !== groupConcurrency) throw new Error(`pg-boss must start ${groupConcurrency} jobs, got ${length}`)
    },
    async work(goal, handle) {
      const batchSize = batchSizes[goal]
      const polling = { burstWhenBatchFull: true, pollingIntervalSeconds: 0.5, notifyPollingIntervalSeconds: 0.5 }
      const options = { groupConcurrency, batchSize, localConcurrency: slots[goal] / batchSize, ...polling }
      await boss.work(name, options, async (jobs) => void (await Promise.all(jobs.map(({ data }) => handle(data)))))
      return () => boss.offWork(name, { wait: true })
    },
    close: () => boss.stop(),
  }
}
