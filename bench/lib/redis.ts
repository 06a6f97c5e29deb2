import { once } from 'node:events'
import { connect } from 'node:net'
import { requireAlternative } from './alternatives.js'
import { until } from './time.js'

/** The subset of the ioredis API that the benchmarks use. */
export interface Redis {
  publish(channel: string, message: string): Promise<number>
  subscribe(channel: string): Promise<unknown>
  on(event: 'message', listener: (channel: string, message: string) => void): unknown
  hset(key: string, field: string, value: string): Promise<number>
  hgetall(key: string): Promise<Record<string, string>>
  set(key: string, value: string, ...options: (string | number)[]): Promise<string | null>
  eval(script: string, keys: number, ...args: string[]): Promise<unknown>
  get(key: string): Promise<string | null>
  incr(key: string): Promise<number>
  info(section: string): Promise<string>
  ping(): Promise<unknown>
  bgrewriteaof(): Promise<unknown>
  disconnect(): void
}

/** Connects to a Redis server on loopback. Auto-pipelining speeds up concurrent commands, but delays a single one. */
export async function connectRedis(port: number, { enableAutoPipelining = true } = {}): Promise<Redis> {
  const { Redis } = requireAlternative<{ Redis: new (options: object) => Redis }>('ioredis')
  const redis = new Redis({ host: '127.0.0.1', port, enableAutoPipelining })
  await redis.ping()
  return redis
}

/** Waits until a server has loaded its data. The ready check in ioredis retries too slowly to time a restart. */
export async function waitForRedisLoad(port: number): Promise<void> {
  const socket = connect(port, '127.0.0.1')
  const isLoaded = async (): Promise<boolean> => {
    socket.write('DBSIZE\r\n')
    return String(await once(socket, 'data')).startsWith(':')
  }
  await until('Redis loads its data', isLoaded, 60_000, 2).finally(() => socket.destroy())
}

/** Compacts a server's append-only file. */
export async function compactAppendOnlyFile(port: number): Promise<void> {
  const redis = await connectRedis(port)
  await redis.bgrewriteaof()
  const isDone = async (): Promise<boolean> => /^aof_rewrite_in_progress:0/m.test(await redis.info('persistence'))
  await until('Redis rewrites its log', isDone, 60_000).finally(() => redis.disconnect())
}

/** Returns the number of bytes that a Redis server has allocated. */
export const redisUsedMemory = async (redis: Redis): Promise<number> =>
  Number(/^used_memory:(\d+)/m.exec(await redis.info('memory'))?.[1]) || NaN
