/** A producer or worker for jobs on PostgreSQL, using this library or an alternative. */
import { Telepathine } from '../../lib/index.js'
import { Dispatcher, openQueue, type Queue } from '../../lib/work/index.js'
import { payload } from '../lib/payload.js'
import { type JobData, type Producer, postgresAlternatives, type QueueOptions } from '../lib/postgres-alternatives.js'
import { serve } from '../lib/serve.js'
import { now } from '../lib/time.js'

const concurrency = 256
let producer: Producer
let queue: Queue
let done = 0
/** When the last job started, and its latency since it was enqueued. */
let last = { at: 0, delayMs: 0 }

async function handle({ sentAt, isEndless }: JobData): Promise<void> {
  done++
  const at = now()
  last = { at, delayMs: at - sentAt }
  if (isEndless) await new Promise(() => undefined)
}

async function ours({ url, handle: handler }: QueueOptions): Promise<Producer> {
  queue = await openQueue(url)
  const peer = new Telepathine(0, () => queue.peers())
  const work = new Dispatcher(peer, { queue })
  if (handler !== undefined) work.serve('echo', handler, { durable: true, concurrency })
  await peer.start().joined()
  const add = (data: JobData): Promise<unknown> => work.enqueue('echo', data)
  return { add, addAll: (all) => Promise.all(all.map(add)) }
}

const systems = { ours, ...postgresAlternatives }
const createJobData = (n: number, isEndless = false): JobData => ({ text: payload(n), sentAt: now(), isEndless })

const commands = {
  async open(system: keyof typeof systems, url: string, isWorker: boolean, fastRecovery: boolean): Promise<void> {
    producer = await systems[system]({ url, concurrency, fastRecovery, handle: isWorker ? handle : undefined })
  },

  /** Enqueues `count` jobs individually, with `inflight` requests at a time. */
  async store(count: number, inflight: number): Promise<void> {
    let next = 0
    const one = async (): Promise<void> => {
      while (next < count) await producer.add(createJobData(next++))
    }
    await Promise.all(Array.from({ length: inflight }, one))
  },

  /** Enqueues `count` jobs in batches, one batch at a time. */
  async storeBatches(count: number, size: number): Promise<void> {
    for (let next = 0; next < count; next += size) {
      await producer.addAll(Array.from({ length: Math.min(size, count - next) }, (_, i) => createJobData(next + i)))
    }
  },

  storeEndless: async (): Promise<void> => void (await producer.add(createJobData(0, true))),

  /** Acquires a lock and never releases it. Resolves with the Unix time at which it was acquired. */
  hold: (): Promise<number> =>
    new Promise((resolve, reject) => {
      queue.lock('bench', () => new Promise(() => resolve(Date.now())), { wait: Infinity }).catch(reject)
    }),

  done: (): number => done,
  last: (): typeof last => last,
}

/** Commands for the parent process. */
export type PostgresCommands = typeof commands

serve(commands)
