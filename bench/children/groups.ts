/** A producer or worker for jobs in groups, using this library or pg-boss. */
import { Telepathine } from '../../lib/index.js'
import { Environment } from '../../lib/queue/lmdb/environment.js'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import { groupConcurrency, type GroupJob, type GroupQueue, name, pgBossGroups, slots } from '../lib/group-queues.js'
import { payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { countTableReads } from '../lib/table-reads.js'
import { cpuMs, now, sleep } from '../lib/time.js'

const batchSize = 2_000
const tableReads = countTableReads(Environment.prototype)
let queue: GroupQueue
let stopWorker: () => Promise<unknown>
/** How long each of the quiet group's jobs has waited, in ms. */
let waits: number[] = []

async function ours(url: string): Promise<GroupQueue> {
  const queue = await openQueue(url)
  const peer = new Telepathine(0, url.startsWith('file:') ? [] : () => queue.peers())
  const work = new Dispatcher(peer, { queue })
  await peer.start().ready()
  await work.limit(name, { groupConcurrency })
  const add = (job: GroupJob): Promise<unknown> => work.enqueue(name, job, { group: job.group })
  return {
    add,
    addAll: (jobs) => Promise.all(jobs.map(add)),
    occupy: () =>
      new Promise((resolve) => {
        let started = 0
        const block = (): Promise<never> => new Promise(() => ++started === groupConcurrency && resolve())
        work.serve(name, block, { durable: true, concurrency: groupConcurrency })
      }),
    async work(goal, handle) {
      return work.serve(name, handle, { durable: true, concurrency: slots[goal] })
    },
    close: () => peer.stop({ grace: 0 }).finally(() => queue.close()),
  }
}

const systems = { ours, pgBossGroups }
const createJob = (group: string, n: number): GroupJob => ({ group, text: payload(n), sentAt: now() })

const commands = {
  async open(system: keyof typeof systems, url: string): Promise<void> {
    queue = await systems[system](url)
  },

  /** Enqueues the jobs numbered `from` to `to` (exclusive), spread evenly over groups whose names have a prefix. */
  async fill(prefix: string, groups: number, from: number, to: number): Promise<void> {
    for (let next = from; next < to; next += batchSize) {
      const numbers = Array.from({ length: Math.min(batchSize, to - next) }, (_, i) => next + i)
      await queue.addAll(numbers.map((n) => createJob(`${prefix} ${n % groups}`, n)))
    }
  },

  occupy: (): Promise<void> => queue.occupy(),

  /**
   * Runs empty jobs until `count` have started or `maxMs` have passed. The rate covers that period, and the other
   * results also cover stopping the worker.
   */
  async run(count: number, maxMs: number): Promise<{ jobs: number; rate: number; cpuMs: number; reads: number }> {
    const before = { at: now(), cpuMs: cpuMs(), reads: tableReads() }
    let jobs = 0
    let onLastJob: () => void
    const lastJob = new Promise<void>((resolve) => (onLastJob = resolve))
    const stop = await queue.work('throughput', async ({ group }) => {
      // A thrown error would only fail the job, and the benchmark would continue.
      if (group.startsWith('full')) process.exit(1)
      if (++jobs === count) onLastJob()
    })
    await Promise.race([lastJob, sleep(maxMs)])
    const rate = (jobs * 1_000) / (now() - before.at)
    await stop()
    return { jobs, rate, cpuMs: cpuMs() - before.cpuMs, reads: tableReads() - before.reads }
  },

  /** Starts a worker on which the busy group's jobs take `busyMs`, and the quiet group's jobs are empty. */
  async startWorker(busyMs: number): Promise<void> {
    waits = []
    stopWorker = await queue.work('latency', async ({ group, sentAt }) => {
      if (group === 'quiet') waits.push(now() - sentAt)
      else await sleep(busyMs)
    })
  },

  stopWorker: async (): Promise<void> => void (await stopWorker()),
  addQuiet: async (): Promise<void> => void (await queue.add(createJob('quiet', 0))),
  waits: (): number[] => waits,
  close: async (): Promise<void> => void (await queue.close()),
}

/** Commands for the parent process. */
export type GroupsCommands = typeof commands

serve(commands)
