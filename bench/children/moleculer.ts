/** Runs several Moleculer nodes in one process, to measure calls, events, joining and failure detection. */
import { callAtMaxRate, echoRepeatedly, type LoadResult } from '../lib/load-generator.js'
import { largeText, payloadNumber, payload } from '../lib/payload.js'
import { requireAlternative } from '../lib/alternatives.js'
import { serve } from '../lib/serve.js'
import { cpuMs, now, sendThenSleep } from '../lib/time.js'
import type { MembershipChange } from './peers.js'
import type { ReceiveStats } from './events.js'

/** The subset of Moleculer's API that the benchmarks use. */
interface Broker {
  createService(schema: object): void
  start(): Promise<void>
  waitForServices(names: string[]): Promise<void>
  call(action: string, params: unknown): Promise<unknown>
  broadcast(event: string, params: unknown): Promise<unknown>
  localBus: { on(event: string, listener: (what: { node: { id: string } }) => void): void }
  registry: { getNodeList(options: { onlyAvailable: boolean }): unknown[] }
}
type BrokerClass = new (options: object) => Broker

/** A cluster's transport: either TCP, with the ports of all nodes, or NATS, with the server's port. */
export type MoleculerTransport = { readonly tcp: readonly number[] } | { readonly nats: number }

const brokers: Broker[] = []
const disconnects: MembershipChange[] = []
const greetingSenders = new Set<string>()
let BrokerClass: BrokerClass
let lastChange = 0
let received: ReceiveStats = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }

const commands = {
  /** Loads the package, so that the time measured by `start` doesn't include loading. */
  load(): void {
    BrokerClass = requireAlternative<{ ServiceBroker: BrokerClass }>('moleculer').ServiceBroker
  },

  /** Starts the nodes with the given numbers, and returns the start time. Node 0 offers an echo service. */
  async start(numbers: number[], transport: MoleculerTransport): Promise<number> {
    const startedAt = now()
    await Promise.all(numbers.map((n) => startNode(n, transport)))
    return startedAt
  },

  waitForEcho: () => brokers[0]?.waitForServices(['bench']),

  /**
   * Returns the lowest count of other known nodes among the nodes in this process, and the time of the last membership
   * change.
   */
  known: () => ({
    fewest: Math.min(...brokers.map((broker) => broker.registry.getNodeList({ onlyAvailable: true }).length - 1)),
    lastChange,
  }),

  /** Returns the nodes that have disconnected since the last call. */
  stops: () => disconnects.splice(0),

  /**
   * Broadcasts a greeting to all nodes. Returns how many nodes this one has received a greeting from, including itself.
   */
  async greet(): Promise<number> {
    await brokers[0]?.broadcast('greeting', payload(0))
    return greetingSenders.size
  },

  flood: (inflight: number, ms: number): Promise<LoadResult> =>
    callAtMaxRate((n) => (brokers[0] as Broker).call('bench.echo', payload(n)), inflight, ms),

  echoText: (bytes: number, count: number): Promise<void> =>
    echoRepeatedly((text) => (brokers[0] as Broker).call('bench.echo', text), largeText(bytes), count),

  clear(): void {
    received = { count: 0, outOfOrder: 0, last: 0, cpuMs: 0 }
  },

  /** Publishes numbered events. It yields to the event loop regularly, because Moleculer provides no backpressure. */
  async say(count: number): Promise<{ startedAt: number }> {
    const startedAt = now()
    for (let n = 0; n < count; n++) {
      const done = (brokers[0] as Broker).broadcast('tick', payload(n))
      if (n % 500 === 499) {
        await done
        await new Promise((resolve) => setImmediate(resolve))
      }
    }
    return { startedAt }
  },

  /** Publishes one event, and returns the time just before publishing. */
  sayOnce: (index: number, n: number, quietMs: number): Promise<number> =>
    sendThenSleep(() => void brokers[index]?.broadcast('tick', payload(n)), quietMs),

  received: (): ReceiveStats => ({ ...received, cpuMs: cpuMs() }),

  /** Returns the CPU time of this process so far. */
  usage: () => ({ cpuMs: cpuMs(), time: now() }),
}

/** Commands for the parent process. */
export type MoleculerCommands = typeof commands

async function startNode(n: number, transport: MoleculerTransport): Promise<void> {
  const broker = new BrokerClass({ nodeID: `node-${n}`, logger: false, transporter: transporter(n, transport) })
  const echo = (context: { params: string }): unknown => context.params
  const tick = (context: { params: string }): void => {
    if (payloadNumber(context.params) !== received.count) received.outOfOrder += 1
    received.count += 1
    received.last = now()
  }
  const greeting = (context: { nodeID: string }): void => void greetingSenders.add(context.nodeID)
  // Broadcasts also reach their sender, so node 0, the publisher, doesn't subscribe to `tick`.
  if (n === 0) broker.createService({ name: 'bench', actions: { echo }, events: { greeting } })
  else broker.createService({ name: 'ears', events: { tick, greeting } })
  broker.localBus.on('$node.connected', () => {
    lastChange = now()
  })
  broker.localBus.on('$node.disconnected', ({ node }) => {
    lastChange = now()
    disconnects.push({ at: brokers.indexOf(broker), peer: node.id, time: lastChange })
  })
  brokers.push(broker)
  await broker.start()
}

function transporter(n: number, transport: MoleculerTransport): object {
  if ('nats' in transport) return { type: 'NATS', options: { servers: `127.0.0.1:${transport.nats}` } }
  const urls = transport.tcp.map((port, i) => `tcp://127.0.0.1:${port}/node-${i}`)
  return { type: 'TCP', options: { udpDiscovery: false, urls, port: transport.tcp[n], maxPacketSize: 16 << 20 } }
}

serve(commands)
