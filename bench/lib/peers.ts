import { createSocket } from 'node:dgram'
import { createServer } from 'node:net'
import type { Telepathine } from '../../lib/index.js'
import { requireAlternative } from './alternatives.js'

/**
 * The peer implementation: this library, this library with a network key (`sealed`), or the original telepathine 0.3.3.
 */
export type PeerKind = 'ours' | 'sealed' | 'original'

/** The methods that the benchmarks use, which every kind of peer has. */
export type BenchPeer = Pick<
  Telepathine,
  'start' | 'stop' | 'on' | 'once' | 'set' | 'get' | 'say' | 'hear' | 'livePeers' | 'getRemote' | 'getRemoteKeys'
>

/** Constructor of a peer of any kind. */
export type PeerClass = new (port: number, seeds: string[], options: Record<string, unknown>) => BenchPeer

/**
 * The gossip and heartbeat interval for the original library (telepathine 0.3.3). To keep the comparison fair, it is
 * far shorter than its default of 2,500 ms.
 */
export const originalIntervalMs = 200

/** Loads the peer class of the given kind. The original library must have been installed by `--rivals`. */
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
      Object.assign(this, { public: false }) // Listen on loopback only.
    }
  }
}

/**
 * The port range for benchmarks. It is below the ephemeral ports, so that the OS doesn't assign one of them to another
 * process.
 */
const minPort = 10_000
const maxPort = 30_000
const usedPorts = new Set<number>()

/**
 * Finds ports that are free for both TCP and UDP, and never returns the same one twice. This is needed because the
 * original library doesn't support port 0, and a seed's port must be known in advance.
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
