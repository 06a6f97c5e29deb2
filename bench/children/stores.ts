/** Reads and writes values, using this library's store or an alternative. */
import { keyvStore } from '../../lib/store-adapters/index.js'
import { openQueue } from '../../lib/work/index.js'
import { payload } from '../lib/payload.js'
import { connectRedis } from '../lib/redis.js'
import { requireAlternative } from '../lib/alternatives.js'
import { serve } from '../lib/serve.js'
import { now } from '../lib/time.js'

/** A key-value client. `count` is optional, because only this library and Redis can increment atomically. */
interface Client {
  get(key: string): Promise<unknown>
  set(key: string, value: string, lifetimeMs: number): Promise<unknown>
  count?(key: string): Promise<unknown>
}

const keyCount = 2_000
const lifetimeMs = 3_600_000
const largeValue = Array.from({ length: 1_000 }, (_, n) => payload(n)).join('')
let client: Client
let isOneAtATime = false

const createKeyv = (adapter: unknown): Client =>
  new (requireAlternative<{ Keyv: new (adapter: unknown) => Client }>('keyv').Keyv)(adapter)

const clients = {
  async ours(url: string): Promise<Client> {
    const store = (await openQueue(url)).store('bench')
    return {
      get: (key) => store.get(key),
      set: (key, value, ms) => store.set(key, value, Date.now() + ms),
      count: (key) => store.update(key, (old = 0) => Number(old) + 1),
    }
  },
  oursByKeyv: async (url: string): Promise<Client> => createKeyv(keyvStore((await openQueue(url)).store('bench'))),
  async keyvPostgres(uri: string): Promise<Client> {
    const { KeyvPostgres } = requireAlternative<{ KeyvPostgres: new (options: object) => unknown }>('@keyv/postgres')
    return createKeyv(new KeyvPostgres({ uri }))
  },
  async redis(port: string): Promise<Client> {
    const [unpipelined, pipelined] = [
      await connectRedis(Number(port), { enableAutoPipelining: false }),
      await connectRedis(Number(port)),
    ]
    const redis = () => (isOneAtATime ? unpipelined : pipelined)
    return {
      get: (key) => redis().get(key),
      set: (key, value, ms) => redis().set(key, value, 'PX', ms),
      count: (key) => redis().incr(key),
    }
  },
}

const operations = {
  async reads(n: number): Promise<void> {
    if ((await client.get(`key${n % keyCount}`)) !== payload(n % keyCount)) throw new Error('a read has a wrong value')
  },
  writes: (n: number) => client.set(`key${n % keyCount}`, payload(n % keyCount), lifetimeMs),
  largeWrites: (n: number) => client.set(`large${n % 64}`, largeValue, lifetimeMs),
  counts: (n: number) => client.count?.(`count${n % keyCount}`),
  hot: () => client.count?.('hot'),
}

async function repeat(operation: keyof typeof operations, inflight: number, shouldContinue: (n: number) => boolean) {
  isOneAtATime = inflight === 1
  let n = 0
  const one = async (): Promise<void> => {
    while (shouldContinue(n)) await operations[operation](n++)
  }
  await Promise.all(Array.from({ length: inflight }, one))
  return n
}

const commands = {
  async open(system: keyof typeof clients, address: string): Promise<void> {
    client = await clients[system](address)
    await repeat('writes', 64, (n) => n < keyCount)
  },

  /** Returns operations per second, or undefined if the system doesn't support the operation. */
  async rate(operation: keyof typeof operations, inflight: number, ms: number): Promise<number | undefined> {
    if (client.count === undefined && (operation === 'counts' || operation === 'hot')) return undefined
    const startedAt = now()
    return ((await repeat(operation, inflight, () => now() - startedAt < ms)) * 1_000) / (now() - startedAt)
  },
}

export type StoresCommands = typeof commands

serve(commands)
