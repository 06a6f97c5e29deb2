/** A peer or Redis client that creates many counters, to measure their memory usage. */
import { Telepathine, type Counter } from '../../lib/index.js'
import { connectRedis, redisUsedMemory } from '../lib/redis.js'
import { serve } from '../lib/serve.js'
import { sleep } from '../lib/time.js'
import { usedBytes } from '../lib/usage.js'

let peer: Telepathine

const counterName = (i: number): string => `views:${i}`

const commands = {
  /** Returns the peer's name once it has joined. */
  async start(seeds: string[]): Promise<string> {
    peer = await new Telepathine(0, seeds).start().joined()
    return peer.name
  },

  add: (count: number) => forEachCounter(count, (counter) => counter.add()),
  delete: (count: number) => forEachCounter(count, (counter) => counter.delete()),

  /** Returns the sum of all counters. */
  async read(count: number): Promise<number> {
    let sum = 0
    await forEachCounter(count, (counter) => (sum += counter.value))
    return sum
  },

  async stop(): Promise<void> {
    await peer.stop()
  },

  usedBytes,

  /** Adds 1 to each counter in Redis. Returns how much the server's memory grew, in bytes. */
  async addInRedis(port: number, count: number): Promise<number> {
    const redis = await connectRedis(port, { enableAutoPipelining: false })
    const before = await redisUsedMemory(redis)
    for (let i = 0; i < count; i++) await redis.incr(counterName(i))
    return (await redisUsedMemory(redis)) - before
  },
}

/** Commands for the parent process. */
export type CountersCommands = typeof commands

async function forEachCounter(count: number, use: (counter: Counter) => unknown): Promise<void> {
  for (let i = 0; i < count; i++) {
    use(peer.counter(counterName(i)))
    if (i % 100 === 0) await sleep(1)
  }
}

serve(commands)
