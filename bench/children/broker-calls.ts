/** Makes or serves calls through a broker, either as NATS requests or as BullMQ jobs whose result the caller awaits. */
import { callAtMaxRate, type MakeCall, type LoadResult } from '../lib/load-generator.js'
import { connectNats } from '../lib/nats.js'
import { payload } from '../lib/payload.js'
import { requireAlternative } from '../lib/alternatives.js'
import { serve } from '../lib/serve.js'

/** The subset of BullMQ's API that this benchmark uses. */
interface Job {
  data: { text: string }
  waitUntilFinished(events: object): Promise<unknown>
}
interface BullMq {
  Queue: new (
    name: string,
    options: object,
  ) => {
    add(name: string, data: object, options: object): Promise<Job>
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

let call: MakeCall

const commands = {
  /** Connects as the worker or as the caller. */
  async nats(port: number, isWorker: boolean): Promise<void> {
    const nats = await connectNats(port)
    if (isWorker) nats.subscribe('echo', { callback: (_error, message) => message.respond(message.data) })
    await nats.flush()
    call = async (n) => (await nats.request('echo', Buffer.from(payload(n)), { timeout: 10_000 })).data
  },

  async bullmq(port: number, isWorker: boolean): Promise<void> {
    const { Queue, QueueEvents, Worker } = requireAlternative<BullMq>('bullmq')
    const connection = { host: '127.0.0.1', port }
    if (isWorker) {
      await new Worker('echo', async (job) => job.data.text, { connection, concurrency: 256 }).waitUntilReady()
      return
    }
    const queue = new Queue('echo', { connection })
    queue.setMaxListeners(0) // `waitUntilFinished` adds listeners for each job
    const events = new QueueEvents('echo', { connection })
    await events.waitUntilReady()
    call = async (n) => {
      const job = await queue.add('echo', { text: payload(n) }, { removeOnComplete: 10_000 })
      return job.waitUntilFinished(events)
    }
  },

  flood: (inflight: number, ms: number): Promise<LoadResult> => callAtMaxRate(call, inflight, ms),
}

/** Commands for the parent process. */
export type BrokerCallsCommands = typeof commands

serve(commands)
