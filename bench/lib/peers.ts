import { createSocket } from 'node:dgram'
import { createServer } from 'node:net'
import type { Telepathine } from '../../lib/index.js'
import { requireAlternative } from './alternatives.js'

/** Kind of peer: this library's, the same with a network key, or the original telepathine 0.3.3. */
export type PeerKind = 'ours' | 'sealed' | 'original'

/** Methods that all kinds have and the benchmarks use. */
export type BenchPeer = Pick<
  Telepathine,
  'start' | 'stop' | 'on' | 'once' | 'set' | 'get' | 'say' | 'hear' | 'livePeers' | 'getRemote' | 'getRemoteKeys'
>

/** Constructor of a peer of any kind. */
export type PeerClass = new (port: number, seeds: string[], options: Record<string, unknown>) => BenchPeer

/** Gossip and heartbeat interval of the original: far shorter than its default of 2,500 ms, to be fair to it. */
export const originalIntervalMs = 200

/** Loads the peer class of a kind. For the original, `--rivals` must have installed the package. */
export async function loadPeer(kind: PeerKind): Promise<PeerClass> {
  if (kind !== 'original') {
    const { Telepathine } = await import('../../lib/index.js')
    if (kind === 'ours') return Telepathine
    return class extends Telepathine {
      constructor(port: number, seeds: string[], options: Record<string, unknown>) {
        super(port, seeds, { network: 'a key for benchmarks only', ...options })
      }
    }
  }
  const { Telepathine } = requireAlternative<{ Telepathine: PeerClass }>('telepathine')
  return class extends Telepathine {
    constructor(port: number, seeds: string[], options: Record<string, unknown>) {
      super(port, seeds, { gossipIntervalMS: originalIntervalMs, heartbeatIntervalMS: originalIntervalMs, ...options })
      Object.assign(this, { public: false }) // listens on loopback only
    }
  }
}

/** Below the ephemeral port range, so that no other process gets one of these by chance. */
const minPort = 10_000
const maxPort = 30_000
const usedPorts = new Set<number>()

/**
 * Finds ports that are free for TCP and UDP, and returns each only once. The original does not support port 0, and the
 * port of a seed must be known in advance.
 */
export async function freePorts(count: number): Promise<number[]> {
  const ports: number[] = []
  while (ports.length < count) {
    const port = minPort + Math.floor(Math.random() * (maxPort - minPort))
    if (usedPorts.has(port) || !(await isFree(port))) continue
    usedPorts.add(port)
    ports.push(port)
  }
  return ports
}

async function isFree(port: number): Promise<boolean> {
  const listening = await new Promise<boolean>((resolve) => {
    const server = createServer()
    server.once('error', () => resolve(false)).listen(port, '127.0.0.1', () => server.close(() => resolve(true)))
  })
  return (
    listening &&
    new Promise<boolean>((resolve) => {
      const socket = createSocket('udp4')
      socket
        .once('error', () => {
          socket.close()
          resolve(false)
        })
        .bind(port, '127.0.0.1', () => socket.close(() => resolve(true)))
    })
  )
}
