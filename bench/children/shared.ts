/** A process that shares data, either as a peer with keys and maps or as a Redis client. */
import { loadPeer, type BenchPeer } from '../lib/peers.js'
import { connectRedis, type Redis } from '../lib/redis.js'
import { serve } from '../lib/serve.js'
import { keyName, payload } from '../lib/payload.js'
import { now, stopwatch, type Elapsed } from '../lib/time.js'
import { countTraffic, type SentTraffic } from '../lib/traffic.js'
import { usedBytes } from '../lib/usage.js'

/** How a value is shared: in a shared map, or in a Redis hash with a pub/sub notification. */
export type SharingMethod = 'map' | 'redis'

/** The peer API that this benchmark needs, including the parts that the original library (telepathine 0.3.3) lacks. */
interface PeerWithMaps extends BenchPeer {
  readonly name: string
  joined(): Promise<unknown>
  map(name: string): {
    readonly size: number
    set(key: string, value: string): boolean
    on(event: 'change', changed: (key: string, value: string, by: string) => void): unknown
  }
}

const largeStateOptions = { maxStateBytes: 1 << 30 }
let peer: PeerWithMaps
let client: Redis | undefined
let sent: SentTraffic | undefined
let received = { value: '', count: 0, last: 0 }

function recordValue(value: unknown): void {
  if (value !== received.value) return
  received.count++
  received.last = now()
}

const commands = {
  async start(port: number, seeds: string[]): Promise<void> {
    const Peer = await loadPeer('ours')
    const name = `127.0.0.1:${port}`
    peer = new Peer(
      port,
      seeds.filter((seed) => seed !== name),
      {},
    ) as PeerWithMaps
    peer.map('bench').on('change', (_key, value, by) => by === name || recordValue(value))
    peer.start()
    await peer.joined()
  },

  /** Opens two connections to a Redis server: one for the subscription and one for commands. */
  async connect(port: number): Promise<void> {
    const subscriber = await connectRedis(port)
    subscriber.on('message', (_channel, value) => recordValue(value))
    await subscriber.subscribe('bench')
    client = await connectRedis(port)
  },

  /** Starts a peer that shares many values, under keys that start with `prefix`. */
  async own(way: 'set' | 'map', port: number, count: number, prefix: string): Promise<void> {
    const Peer = await loadPeer('ours')
    peer = new Peer(port, [], largeStateOptions) as PeerWithMaps
    await new Promise((resolve) => {
      peer.once('start', resolve)
      peer.start()
    })
    await commands.fill(way, 0, count, prefix)
  },

  /** Writes numbered values to the peer's own keys or to a shared map. */
  async fill(way: 'set' | 'map', first: number, count: number, prefix = ''): Promise<void> {
    const to = way === 'map' ? peer.map('bench') : peer
    for (let n = first; n < first + count; n++) {
      if (to.set(prefix + keyName(n), payload(n)) === false) await new Promise((resolve) => peer.once('drain', resolve))
    }
  },

  /** Returns the number of keys and map entries that the peer can read. */
  held(): number {
    const keys = [peer.name, ...peer.livePeers()].reduce((sum, name) => sum + peer.getRemoteKeys(name).length, 0)
    return keys + peer.map('bench').size
  },

  /** Returns this process's memory usage, and the bytes that it has sent over sockets opened since the first call. */
  async cost(): Promise<{ memory: number; traffic: number }> {
    sent ??= countTraffic()
    return { memory: await usedBytes(), traffic: sent.datagramBytes + sent.streamBytes }
  },

  /** Starts a peer that syncs the owner's values, with or without a change listener. Returns how long that took. */
  async join(way: 'set' | 'map', port: number, owner: string, count: number, listens: boolean): Promise<Elapsed> {
    const Peer = await loadPeer('ours')
    peer = new Peer(port, [owner], largeStateOptions) as PeerWithMaps
    const map = peer.map('bench')
    let heard = 0
    if (listens && way === 'map') map.on('change', () => heard++)
    if (listens && way === 'set') peer.on('set', () => heard++)
    const watch = stopwatch()
    peer.start()
    await peer.joined()
    const elapsed = watch()
    const known = listens ? heard : way === 'map' ? map.size : peer.getRemoteKeys(owner).length
    if (known !== count) throw new Error(`${known} of ${count} values`)
    return elapsed
  },

  known: () => peer.livePeers().length,

  listenFor(value: string): void {
    received = { value, count: 0, last: 0 }
  },

  /** Shares a value, and returns the time just before the write. */
  write(way: SharingMethod, value: string): number {
    const startedAt = now()
    if (way === 'map') peer.map('bench').set('bench', value)
    else {
      void client?.hset('bench', 'bench', value)
      void client?.publish('bench', value)
    }
    return startedAt
  },

  received: () => ({ count: received.count, last: received.last }),
}

/** Commands for the parent process. */
export type SharedCommands = typeof commands

serve(commands)
