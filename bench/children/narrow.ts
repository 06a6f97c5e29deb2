/** One end of a narrow link: the writers or the returning peer, or either end of a bare TCP stream. */
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { Telepathine } from '../../lib/index.js'
import { keyName, payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { now, until } from '../lib/time.js'

/** The process has a network of its own, so all ports are free. */
const firstPort = 9_000
const settleTimeoutMs = 60_000
const valueFor = (n: number): string => payload(n).repeat(10)
const peers: Telepathine[] = []
let arrival: Promise<Arrival>

/** The times at which the returning peer saw a writer again, and had the last key. */
export interface Arrival {
  reconnectedAt: number
  completeAt: number
}

const commands = {
  async start(address: string, count: number, seedHost: string): Promise<void> {
    for (let i = 0; i < count; i++) {
      peers.push(new Telepathine(firstPort + i, [`${seedHost}:${firstPort}`], { address, cluster: 'bench' }).start())
    }
    await Promise.all(peers.map((peer) => peer.joined()))
  },

  /** Resolves when each peer of this process lists `count` others as alive. */
  sees: (count: number): Promise<void> =>
    until(`${count} live peers`, () => peers.every((peer) => peer.livePeers().length === count), settleTimeoutMs),

  /** Each peer writes `count` keys. Resolves when the peers of this process have them all. */
  async write(count: number): Promise<void> {
    for (const peer of peers) for (let n = 0; n < count; n++) peer.set(keyName(n), valueFor(n))
    const hasAll = (peer: Telepathine): boolean =>
      peers.every((writer) => writer === peer || peer.getRemoteKeys(writer.name).length === count)
    await until('the writers agree', () => peers.every(hasAll), settleTimeoutMs)
  },

  /** Prepares {@link commands.arrival} for the keys of `writers` peers, each with `count`. */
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

  arrival: (): Promise<Arrival> => arrival,

  /** Offers the keys and values of {@link commands.write} as one stream. Returns its length. */
  async offerStream(address: string, writers: number, count: number): Promise<number> {
    const entries = Array.from({ length: count }, (_, n) => `${keyName(n)}${valueFor(n)}`)
    const bytes = Buffer.from(entries.join('').repeat(writers))
    await once(createServer((socket) => socket.end(bytes)).listen(firstPort, address), 'listening')
    return bytes.length
  },

  /** Returns the duration, including the connection. */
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
