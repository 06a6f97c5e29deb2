/** A process that acquires locks and runs scheduled jobs, using either this library or Redis and BullMQ. */
import { randomUUID } from 'node:crypto'
import { Telepathine } from '../../lib/index.js'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import { connectRedis } from '../lib/redis.js'
import { requireAlternative } from '../lib/alternatives.js'
import { serve } from '../lib/serve.js'
import { sleep } from '../lib/time.js'

/** The subset of BullMQ's API that this benchmark uses. */
interface BullMq {
  Queue: new (
    name: string,
    options: object,
  ) => {
    upsertJobScheduler(id: string, repeat: { every: number }, template: object): Promise<unknown>
  }
  Worker: new (
    name: string,
    work: (job: { id: string }) => Promise<void>,
    options: object,
  ) => {
    waitUntilReady(): Promise<unknown>
  }
}

/** A scheduled job that ran in this process, with the time at which it was due and the time at which it started. */
export interface ScheduledRun {
  due: number
  at: number
}

const lockTtlMs = 10_000
const lockRetryDelayMs = 2
const scheduleIntervalMs = 1_000
const releaseScript = "if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('del', KEYS[1]) end"

const ticks: ScheduledRun[] = []
/** Runs a function while this process holds the lock. */
let lock: (act: () => Promise<void>) => Promise<void>
let schedule: () => Promise<unknown>

const commands = {
  async ours(url: string, seeds: string[]): Promise<string> {
    const queue = await openQueue(url)
    const peer = await new Telepathine(0, seeds).start().ready()
    const work = new Dispatcher(peer, { queue })
    const tick = (_: unknown, { key = '' }: { key?: string | undefined }): void => {
      ticks.push({ due: Date.parse(key.slice('schedule:'.length)), at: Date.now() })
    }
    work.serve('tick', tick, { durable: true })
    lock = (act) => queue.lock('bench', act, { wait: Infinity })
    schedule = () => work.schedule('tick', scheduleIntervalMs)
    return peer.name
  },

  async redis(port: number): Promise<void> {
    const redis = await connectRedis(port, { enableAutoPipelining: false })
    lock = async (act) => {
      const token = randomUUID()
      while ((await redis.set('bench', token, 'PX', lockTtlMs, 'NX')) === null) await sleep(lockRetryDelayMs)
      await act()
      await redis.eval(releaseScript, 1, 'bench', token)
    }
    const { Queue, Worker } = requireAlternative<BullMq>('bullmq')
    const connection = { host: '127.0.0.1', port }
    const work = async ({ id }: { id: string }): Promise<void> => {
      ticks.push({ due: Number(id.split(':').at(-1)), at: Date.now() })
    }
    await new Worker('tick', work, { connection }).waitUntilReady()
    const queue = new Queue('tick', { connection })
    schedule = () => queue.upsertJobScheduler('tick', { every: scheduleIntervalMs }, {})
  },

  /** Repeatedly acquires and releases the lock for `ms`. Returns the number of acquisitions. */
  async rounds(ms: number): Promise<number> {
    const end = performance.now() + ms
    let count = 0
    while (performance.now() < end) await lock(async () => void count++)
    return count
  },

  /** Acquires the lock and never releases it. Resolves once it is acquired. */
  hold(): Promise<void> {
    return new Promise((resolve) => void lock(() => new Promise(() => resolve())))
  },

  /** Acquires and releases the lock. Returns the time at which it was acquired. */
  async take(): Promise<number> {
    let at = 0
    await lock(async () => void (at = Date.now()))
    return at
  },

  schedule: async (): Promise<void> => void (await schedule()),
  ticks: (): ScheduledRun[] => ticks,
}

/** Commands for the parent process. */
export type OnceCommands = typeof commands

serve(commands)
