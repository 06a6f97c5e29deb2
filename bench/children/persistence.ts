/** A peer with one map, or a Redis client with one hash. Both write numbered values and verify them after a restart. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { Telepathine } from '../../lib/index.js'
import { keyName, payload } from '../lib/payload.js'
import { connectRedis } from '../lib/redis.js'
import { serve } from '../lib/serve.js'
import { sleep, stopwatch, until, type Elapsed } from '../lib/time.js'
import { StallMonitor } from '../lib/stall-monitor.js'
import { peakBytes, usedBytes } from '../lib/usage.js'
import { verify, type WriteRange } from '../lib/writes.js'

/**
 * Number of writes per event loop iteration. It is small enough that the benchmark itself doesn't block the event loop.
 */
const writesPerIteration = 100
const redisWritesInFlight = 1_000

let peer: Telepathine
let isPersistent = false
let stallMonitor: StallMonitor

const commands = {
  /** Starts the peer, and returns the time until it is ready, which includes loading the directory. */
  async start(directory: string | false, seeds: string[] = []): Promise<Elapsed> {
    isPersistent = directory !== false
    const watch = stopwatch()
    peer = await new Telepathine(0, seeds, { persistShared: directory }).start().ready()
    return watch()
  },

  joined: async () => (await peer.joined()).name,

  /**
   * Makes the writes, and returns the time until the last one is on disk. With `delayMs`, it sleeps after every write.
   */
  async write({ first, count, keys }: WriteRange, delayMs = 0): Promise<Elapsed> {
    const map = peer.map('bench')
    const watch = stopwatch()
    for (let n = first; n < first + count; n++) {
      if (!map.set(keyName(n % keys), payload(n))) await new Promise((resolve) => peer.once('drain', resolve))
      if (delayMs > 0) await sleep(delayMs)
      else if ((n + 1) % writesPerIteration === 0) await nextTurn()
    }
    await commands.flush()
    return watch()
  },

  async flush(): Promise<void> {
    if (isPersistent) await peer.flushShared()
  },

  verify: (writes: WriteRange) => verify(peer.map('bench'), writes),

  usedBytes,
  peakBytes,
  watchTurns: () => void (stallMonitor = new StallMonitor()),
  longestStall: () => stallMonitor.longest(),

  /**
   * Makes the writes in Redis, and returns the time until the last response, which Redis sends before it syncs to disk.
   */
  async writeToRedis(port: number, { first, count, keys }: WriteRange): Promise<Elapsed> {
    const redis = await connectRedis(port)
    const watch = stopwatch()
    let next = first
    const writeRest = async (): Promise<void> => {
      for (let n = next++; n < first + count; n = next++) await redis.hset('bench', keyName(n % keys), payload(n))
    }
    await Promise.all(Array.from({ length: redisWritesInFlight }, writeRest))
    const elapsed = watch()
    // Wait for Redis to write its buffer. It buffers writes while an fsync is in progress, and the benchmark kills it
    // next, which would lose them.
    const isWritten = async (): Promise<boolean> => /^aof_buffer_length:0\b/m.test(await redis.info('persistence'))
    await until('Redis writes its buffer', isWritten, 60_000)
    redis.disconnect()
    return elapsed
  },

  async verifyRedis(port: number, writes: WriteRange): Promise<void> {
    const redis = await connectRedis(port)
    verify(new Map(Object.entries(await redis.hgetall('bench'))), writes)
    redis.disconnect()
  },
}

/** Commands for the parent process. */
export type PersistenceCommands = typeof commands

serve(commands)
