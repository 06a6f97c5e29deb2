/** Runs many peers in one process, to measure the memory used per peer. */
import { loadPeer, type BenchPeer } from '../lib/peers.js'
import { requireAlternative } from '../lib/alternatives.js'
import { serve } from '../lib/serve.js'
import { sleep, until } from '../lib/time.js'
import { usedBytes } from '../lib/usage.js'

interface Broker {
  start(): Promise<void>
  registry: { getNodeList(options: { onlyAvailable: boolean }): unknown[] }
}

/** Returns how many other peers a peer knows. */
type CountKnownPeers = () => number
/** Starts peer number `i`. */
type StartPeer = (i: number) => Promise<CountKnownPeers>

const retainedPeers: unknown[] = []

const commands = {
  /** Starts a cluster with a peer on each port. Returns the memory per peer once all know each other. */
  async gather(kind: 'ours' | 'original' | 'moleculerTcp', ports: readonly number[]): Promise<number> {
    const before = await usedBytes()
    await formCluster(
      kind === 'moleculerTcp' ? createMoleculerStarter(ports) : await createPeerStarter(kind, ports),
      ports.length,
    )
    await sleep(5_000)
    return ((await usedBytes()) - before) / ports.length
  },

  /** Returns the memory per peer for standalone peers, which have no cluster. */
  async alone(ports: readonly number[]): Promise<number> {
    const before = await usedBytes()
    for (const port of ports) await formCluster(await createPeerStarter('ours', [port]), 1)
    return ((await usedBytes()) - before) / ports.length
  },
}

/** Commands for the parent process. */
export type PeerMemoryCommands = typeof commands

async function formCluster(start: StartPeer, size: number): Promise<void> {
  const known: CountKnownPeers[] = []
  for (let i = 0; i < size; i++) known.push(await start(i))
  await until('all know each other', () => known.every((count) => count() === size - 1), 120_000, 250)
}

async function createPeerStarter(kind: 'ours' | 'original', ports: readonly number[]): Promise<StartPeer> {
  const Peer = await loadPeer(kind)
  return async (i) => {
    const peer: BenchPeer = new Peer(ports[i] ?? 0, i === 0 ? [] : [`127.0.0.1:${ports[0]}`], {})
    retainedPeers.push(peer)
    await new Promise((resolve) => {
      peer.once('start', resolve)
      peer.start()
    })
    return () => peer.livePeers().length
  }
}

function createMoleculerStarter(ports: readonly number[]): StartPeer {
  const { ServiceBroker } = requireAlternative<{ ServiceBroker: new (options: object) => Broker }>('moleculer')
  const urls = ports.map((port, i) => `tcp://127.0.0.1:${port}/node-${i}`)
  return async (i) => {
    const transporter = { type: 'TCP', options: { udpDiscovery: false, urls, port: ports[i] } }
    const broker = new ServiceBroker({ nodeID: `node-${i}`, logger: false, transporter })
    retainedPeers.push(broker)
    await broker.start()
    return () => broker.registry.getNodeList({ onlyAvailable: true }).length - 1
  }
}

serve(commands)
