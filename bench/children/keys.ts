/** A peer with many keys, or a new peer that receives them. */
import type { Telepathine } from '../../lib/index.js'
import { loadPeer, type BenchPeer } from '../lib/peers.js'
import { keyName, payloadNumber, payload } from '../lib/payload.js'
import { connectRedis, redisUsedMemory } from '../lib/redis.js'
import { requireAlternative } from '../lib/alternatives.js'
import { serve } from '../lib/serve.js'
import { now, stopwatch, type Elapsed } from '../lib/time.js'
import { readProcessUsage } from '../lib/usage.js'

const options = { maxStateBytes: 1 << 30 }
let peer: BenchPeer

const commands = {
  /** Starts the peer that owns the keys, and sets `count` of them. */
  async own(kind: 'ours' | 'original', port: number, count: number): Promise<void> {
    await startAlone(kind, port)
    await setAll(peer, count)
    // Wait until the owner has founded its cluster, or the joining peer's time would include that wait.
    if (kind === 'ours') await (peer as Telepathine).joined()
  },

  /**
   * Starts a new peer, and returns the time until it has all of the owner's keys. With `listening`, it waits until a
   * `set` handler has received every value. Otherwise, it waits for `joined()`.
   */
  async join(
    kind: 'ours' | 'original',
    port: number,
    owner: string,
    count: number,
    listening: boolean,
  ): Promise<Elapsed> {
    const Peer = await loadPeer(kind)
    peer = new Peer(port, [owner], options)
    const watch = stopwatch()
    let received = 0
    await new Promise<unknown>((resolve) => {
      peer.start()
      if (!listening) return resolve((peer as Telepathine).joined())
      peer.on('set', (_peer: string, _key: string, value: string) => {
        if (payloadNumber(value) >= 0 && ++received === count) resolve(undefined)
      })
    })
    const elapsed = watch()
    // Filter by prefix, because the original library (telepathine 0.3.3) has an extra key for its heartbeat.
    const known = peer.getRemoteKeys(owner).filter((key) => key.startsWith('key:')).length
    if (known !== count) throw new Error(`${known} of ${count} keys`)
    if (peer.getRemote(owner, keyName(7)) !== payload(7)) throw new Error('a value is wrong')
    return elapsed
  },

  /** Sets `count` keys in Redis. Like `fill`, it returns the time taken and the memory used. */
  async fillRedis(port: number, pid: number, count: number): Promise<FillResult> {
    const redis = await connectRedis(port)
    const [before, residentBefore] = [await redisUsedMemory(redis), readProcessUsage(pid).privateBytes]
    const startedAt = now()
    await setInRedis((key, value) => redis.set(key, value), count)
    const elapsedMs = now() - startedAt
    if ((await redis.get(keyName(count - 1))) !== payload(count - 1)) throw new Error('a key is missing')
    return {
      elapsedMs,
      bytes: (await redisUsedMemory(redis)) - before,
      residentBytes: readProcessUsage(pid).privateBytes - residentBefore,
    }
  },

  /** Stores `count` keys in one Redis hash. */
  async ownRedis(port: number, count: number): Promise<void> {
    const redis = await connectRedis(port)
    await setInRedis((key, value) => redis.hset('keys', key, value), count)
  },

  /** Reads all keys of the Redis hash. Returns the duration, including the time to connect. */
  async joinRedis(port: number, count: number): Promise<Elapsed> {
    // Load ioredis before timing starts, because the time measured for a peer doesn't include loading either.
    requireAlternative('ioredis')
    const watch = stopwatch()
    const redis = await connectRedis(port)
    const keys = await redis.hgetall('keys')
    const elapsed = watch()
    if (Object.keys(keys).length !== count) throw new Error('keys are missing')
    return elapsed
  },

  /** Sets `count` keys on a single peer. Returns the time taken and the memory used. */
  async fill(kind: 'ours' | 'original', port: number, count: number): Promise<FillResult> {
    const collect = globalThis.gc
    if (collect === undefined) throw new Error('needs --expose-gc')
    await startAlone(kind, port)
    collect()
    collect()
    const before = process.memoryUsage()
    const startedAt = now()
    await setAll(peer, count)
    const elapsedMs = now() - startedAt
    // Wait before measuring memory, because the original library (telepathine 0.3.3) has a pending timer with a closure
    // for each key.
    await new Promise((resolve) => setTimeout(resolve, 2_000))
    collect()
    collect()
    const after = process.memoryUsage()
    if (peer.get(keyName(count - 1)) !== payload(count - 1)) throw new Error('a key is missing')
    return {
      elapsedMs,
      // `external` includes `arrayBuffers`.
      bytes: after.heapUsed - before.heapUsed + after.external - before.external,
      residentBytes: after.rss - before.rss,
    }
  },
}

/** The time taken to set the keys, and the memory that they use after garbage collection. */
export interface FillResult {
  elapsedMs: number
  bytes: number
  residentBytes: number
}

/** Commands for the parent process. */
export type KeysCommands = typeof commands

async function startAlone(kind: 'ours' | 'original', port: number): Promise<void> {
  const Peer = await loadPeer(kind)
  peer = new Peer(port, [], options)
  await new Promise((resolve) => {
    peer.once('start', resolve)
    peer.start()
  })
}

/** Sets all keys as fast as possible, and waits for `drain` whenever `set` returns false. */
async function setAll(owner: BenchPeer, count: number): Promise<void> {
  for (let n = 0; n < count; n++) {
    if (owner.set(keyName(n), payload(n)) === false) await new Promise((resolve) => owner.once('drain', resolve))
  }
}

/** Sets all keys, 2,000 at a time. */
async function setInRedis(set: (key: string, value: string) => Promise<unknown>, count: number): Promise<void> {
  for (let n = 0; n < count;) {
    const batch: Promise<unknown>[] = []
    for (; batch.length < 2_000 && n < count; n++) batch.push(set(keyName(n), payload(n)))
    await Promise.all(batch)
  }
}

serve(commands)
