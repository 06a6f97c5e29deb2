/**
 * One end of a low-bandwidth link. It runs the peers that write keys, the peer that reconnects and catches up, or
 * either end of a raw TCP stream.
 */
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { Telepathine } from '../../lib/index.js'
import { keyName, payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { now, until } from '../lib/time.js'

/** Fixed ports are safe, because the process has its own network namespace. */
const firstPort = 9_000
const convergenceTimeoutMs = 60_000
const valueFor = (n: number): string => payload(n).repeat(10)
const peers: Telepathine[] = []
let arrival: Promise<CatchUpTimes>

/** When the reconnecting peer first saw one of the writers again, and when it received the last key. */
export interface CatchUpTimes {
  reconnectedAt: number
  completeAt: number
}

const commands = {
  async start(address: string, count: number, seedHost: string): Promise<void> {
    // There is no key, because the baseline is an unencrypted TCP stream.
    const options = { address, cluster: 'bench', insecure: true }
    for (let i = 0; i < count; i++) {
      peers.push(new Telepathine(firstPort + i, [`${seedHost}:${firstPort}`], options).start())
    }
    await Promise.all(peers.map((peer) => peer.joined()))
  },

  /** Resolves when each peer in this process sees `count` other live peers. */
  sees: (count: number): Promise<void> =>
    until(`${count} live peers`, () => peers.every((peer) => peer.livePeers().length === count), convergenceTimeoutMs),

  /** Makes each peer write `count` keys. Resolves when every peer in this process has all of them. */
  async write(count: number): Promise<void> {
    for (const peer of peers) for (let n = 0; n < count; n++) peer.set(keyName(n), valueFor(n))
    const hasAll = (peer: Telepathine): boolean =>
      peers.every((writer) => writer === peer || peer.getRemoteKeys(writer.name).length === count)
    await until('the writers agree', () => peers.every(hasAll), convergenceTimeoutMs)
  },

  /** Sets up {@link commands.arrival} to wait for `count` keys from each of `writers` peers. */
  expect(writers: number, count: number): void {
    const [peer] = peers as [Telepathine]
    const values = new Map(Array.from({ length: count }, (_, n) => [keyName(n), valueFor(n)]))
    const received = new Set<string>()
    let reconnectedAt = NaN
    peer.once('peer:start', () => (reconnectedAt = now()))
    arrival = new Promise((resolve) =>
      peer.on('set', (writer: string, key: string, value: unknown) => {
        if (value === values.get(key)) received.add(`${writer} ${key}`)
        if (received.size === writers * count) resolve({ reconnectedAt, completeAt: now() })
      }),
    )
  },

  arrival: (): Promise<CatchUpTimes> => arrival,

  /** Serves the same keys and values as {@link commands.write} over a raw TCP stream. Returns the stream's length. */
  async offerStream(address: string, writers: number, count: number): Promise<number> {
    const entries = Array.from({ length: count }, (_, n) => `${keyName(n)}${valueFor(n)}`)
    const bytes = Buffer.from(entries.join('').repeat(writers))
    await once(createServer((socket) => socket.end(bytes)).listen(firstPort, address), 'listening')
    return bytes.length
  },

  /** Reads the stream and returns the duration, including the time to connect. */
  async readStream(host: string, length: number): Promise<number> {
    const startedAt = now()
    const socket = connect(firstPort, host).resume()
    await once(socket, 'end')
    if (socket.bytesRead !== length) throw new Error(`the stream must have ${length} bytes, got ${socket.bytesRead}`)
    return now() - startedAt
  },
}

/** Commands for the parent process. */
export type NarrowCommands = typeof commands

serve(commands)
