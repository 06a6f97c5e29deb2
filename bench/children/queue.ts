/** A client or worker for durable jobs, using this library's queue or BullMQ. */
import { Telepathine } from '../../lib/index.js'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import { callAtMaxRate, type LoadResult } from '../lib/load-generator.js'
import { payload } from '../lib/payload.js'
import { requireAlternative } from '../lib/alternatives.js'
import { serve } from '../lib/serve.js'
import { now } from '../lib/time.js'

/** The subset of BullMQ's API that this benchmark uses. */
interface Job {
  data: string
  waitUntilFinished(events: object): Promise<unknown>
}
interface BullMq {
  Queue: new (
    name: string,
    options: object,
  ) => {
    add(name: string, data: string): Promise<Job>
    setMaxListeners(count: number): void
  }
  QueueEvents: new (name: string, options: object) => { waitUntilReady(): Promise<unknown> }
  Worker: new (
    name: string,
    work: (job: Job) => Promise<unknown>,
    options: object,
  ) => {
    waitUntilReady(): Promise<unknown>
  }
}

const concurrency = 256
/** Enqueues a job. */
let add: (n: number) => Promise<unknown>
/** Enqueues a job and waits for its outcome. */
let call: (n: number) => Promise<unknown>
let done = 0

const commands = {
  async ours(url: string, seeds: string[], isWorker: boolean): Promise<string> {
    const queue = await openQueue(url)
    const peer = await new Telepathine(0, seeds).start().ready()
    const work = new Dispatcher(peer, { queue })
    const echo = (text: string): string => {
      done++
      return text
    }
    if (isWorker) work.serve('echo', echo, { durable: true, concurrency })
    add = (n) => work.enqueue('echo', payload(n))
    call = async (n) => work.outcome(await work.enqueue('echo', payload(n)))
    return peer.name
  },

  async bullmq(port: number, isWorker: boolean): Promise<void> {
    const { Queue, QueueEvents, Worker } = requireAlternative<BullMq>('bullmq')
    const connection = { host: '127.0.0.1', port }
    if (isWorker) {
      const work = async ({ data }: Job): Promise<string> => {
        done++
        return data
      }
      await new Worker('echo', work, { connection, concurrency }).waitUntilReady()
      return
    }
    const queue = new Queue('echo', { connection })
    queue.setMaxListeners(0) // `waitUntilFinished` adds listeners for each job
    const events = new QueueEvents('echo', { connection })
    await events.waitUntilReady()
    add = (n) => queue.add('echo', payload(n))
    call = async (n) => ((await add(n)) as Job).waitUntilFinished(events)
  },

  awaited: (inflight: number, ms: number): Promise<LoadResult> => callAtMaxRate(call, inflight, ms),

  /** Enqueues `count` jobs, `inflight` at a time. Returns the duration in milliseconds. */
  async store(count: number, inflight: number): Promise<number> {
    const startedAt = now()
    let next = 0
    const one = async (): Promise<void> => {
      while (next < count) await add(next++)
    }
    await Promise.all(Array.from({ length: inflight }, one))
    return now() - startedAt
  },

  done: (): number => done,
}

/** Commands for the parent process. */
export type QueueCommands = typeof commands

serve(commands)
