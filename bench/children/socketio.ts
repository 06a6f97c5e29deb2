/** Runs either a Socket.IO server, with this library's adapter or the Redis adapter, or the clients of all servers. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { Server, type ServerOptions } from 'socket.io'
import { Telepathine } from '../../lib/index.js'
import { createAdapter } from '../../lib/socketio/index.js'
import { payload } from '../lib/payload.js'
import { requireAlternative } from '../lib/alternatives.js'
import { serve } from '../lib/serve.js'
import { countPackets, type ClientStats } from '../lib/socketio-client.js'
import { cpuMs, now, sleep, until } from '../lib/time.js'

/** The subset of the Redis client's API that this benchmark uses. */
interface RedisClient {
  connect(): Promise<unknown>
  duplicate(): RedisClient
  on(event: 'error', listener: () => void): void
}
interface Redis {
  createClient(options: object): RedisClient
}
interface RedisAdapter {
  createAdapter(pub: RedisClient, sub: RedisClient): ServerOptions['adapter']
}

/** Delay between packets when measuring a lightly loaded server. */
const tickIntervalMs = 5

let io: Server
let peer: Telepathine | undefined
const clientStats: ClientStats[] = []

async function listen(adapter: ServerOptions['adapter']): Promise<number> {
  const http = createServer()
  io = new Server(http, { adapter, serveClient: false })
  http.listen(0, '127.0.0.1')
  await once(http, 'listening')
  return (http.address() as AddressInfo).port
}

const commands = {
  async ours(seeds: string[]): Promise<{ port: number; name: string }> {
    peer = await new Telepathine(0, seeds).start().ready()
    return { port: await listen(createAdapter(peer)), name: peer.name }
  },

  async redis(redisPort: number): Promise<{ port: number; name: string }> {
    // Disable the timeout, because by default the client spends CPU time on a timer for each command.
    const commandOptions = { timeout: undefined }
    const pub = requireAlternative<Redis>('redis').createClient({
      url: `redis://127.0.0.1:${redisPort}`,
      commandOptions,
    })
    const sub = pub.duplicate()
    for (const client of [pub, sub]) {
      client.on('error', () => {})
      await client.connect()
    }
    const adapter = requireAlternative<RedisAdapter>('@socket.io/redis-adapter').createAdapter(pub, sub)
    return { port: await listen(adapter), name: '' }
  },

  /** Waits until this server's adapter reports `count` servers. */
  knows: (count: number): Promise<void> =>
    until('all servers are known', async () => (await io.of('/').adapter.serverCount()) === count, 20_000),

  /** Connects clients to all servers. `each` is the number of clients per server. */
  async connect(ports: number[], each: number): Promise<void> {
    for (const port of ports) for (let i = 0; i < each; i++) clientStats.push(await countPackets(port))
  },

  received: (): ClientStats[] => clientStats,
  clear: (): void =>
    clientStats.forEach((each) => Object.assign(each, { count: 0, outOfOrder: 0, last: 0, delays: [] })),

  /** Broadcasts `count` packets as fast as the event loop allows. */
  async flood(count: number): Promise<{ startedAt: number }> {
    const startedAt = now()
    for (let n = 0; n < count; n++) {
      io.emit('tick', payload(n), 0)
      if (n % 20 === 19) await new Promise((resolve) => setImmediate(resolve))
    }
    return { startedAt }
  },

  /** Broadcasts timestamped packets, with a delay after each one. */
  async tick(count: number): Promise<void> {
    for (let n = 0; n < count; n++) {
      io.emit('tick', payload(n), now())
      await sleep(tickIntervalMs)
    }
  },

  /** Returns how long `fetchSockets` took and the number of sockets, which is -1 if it failed. */
  async fetch(): Promise<{ ms: number; sockets: number }> {
    const startedAt = now()
    const sockets = await io.fetchSockets().then(
      ({ length }) => length,
      () => -1,
    )
    return { ms: now() - startedAt, sockets }
  },

  cpuMs,
}

/** Commands for the parent process. */
export type SocketIOCommands = typeof commands

serve(commands)
