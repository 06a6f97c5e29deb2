/**
 * Measures the throughput of 100-byte events from one process to one subscriber and to four. A system fails if any
 * event is lost or reordered. The `sealed` scenario measures this library with a network key, and `unheard` measures it
 * without a listener.
 *
 * ```
 * node --import tsx bench/events.ts [--rivals] [one four sealed unheard]
 * ```
 */
import type { BrokerEventsCommands } from './children/broker-events.js'
import type { EventsCommands, ReceiveStats } from './children/events.js'
import type { MoleculerCommands } from './children/moleculer.js'
import { spawnChildren, type Child } from './lib/child.js'
import { runInterleaved, type Contender, type Starters, type RoundResults } from './lib/interleave.js'
import { freePorts, type PeerKind } from './lib/peers.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import type { Commands } from './lib/serve.js'
import { startNats, startRedis, type Server } from './lib/servers.js'
import { sleep, until } from './lib/time.js'

const args = readArguments(['one', 'four', 'sealed', 'unheard'])
const rounds = args.repetitions ?? 11
const count = args.quick ? 20_000 : 200_000
/** Number of events for systems without backpressure. */
const unthrottledEventCount = 10_000

/**
 * `rate` is events per second at the slowest subscriber. `saying` and `hearing` are microseconds of CPU time per event
 * at the publisher and at the busiest subscriber.
 */
type Metric = 'rate' | 'saying' | 'hearing'

/** The commands that every kind of child process supports. */
interface Process {
  call(command: 'received'): Promise<ReceiveStats>
  call(command: 'clear'): Promise<void>
  end(): Promise<void>
}

/** A publisher and its subscribers, already connected. */
interface PubSubGroup {
  all: [Process, ...Process[]]
  say(): Promise<{ startedAt: number }>
  events: number
  /** How many of the events have a listener. Defaults to all of them. */
  heard?: number
  server?: Server | undefined
}

function createContender(setup: PubSubGroup): Contender<Metric> {
  return { measure: () => measure(setup), processes: [...setup.all, ...(setup.server ? [setup.server] : [])] }
}

async function measure({ all, say, events, heard = events }: PubSubGroup): Promise<RoundResults<Metric>> {
  await Promise.all(all.map((each) => each.call('clear')))
  await sleep(200)
  const readStats = (): Promise<ReceiveStats[]> => Promise.all(all.map((each) => each.call('received')))
  const before = await readStats()
  const { startedAt } = await say()
  // Poll infrequently, because the subscribers need the CPU.
  await until(
    'all events arrive',
    async () => (await readStats()).slice(1).every((at) => at.count >= heard),
    60_000,
    500,
  )
  const after = await readStats()
  if (after.slice(1).some((at) => at.outOfOrder > 0 || at.count > heard)) throw new Error('events were out of order')
  const [saying = NaN, ...hearing] = after.map(({ cpuMs }, i) => ((cpuMs - (before[i]?.cpuMs ?? NaN)) / events) * 1_000)
  const lastAt = Math.max(...after.map(({ last }) => last))
  return { rate: (events / (lastAt - startedAt)) * 1_000, saying, hearing: Math.max(...hearing) }
}

/** Starts the publisher, followed by the subscribers. */
const spawnAll = async <C extends Commands>(subscribers: number, script: string) =>
  (await spawnChildren<C>(subscribers + 1, script)) as [Child<C>, ...Child<C>[]]

async function startPeers(kind: PeerKind, subscribers: number): Promise<PubSubGroup> {
  const all = await spawnAll<EventsCommands>(subscribers, 'events')
  const ports = await freePorts(all.length)
  const seed = `127.0.0.1:${ports[0]}`
  await Promise.all(all.map((child, i) => child.call('start', kind, ports[i] ?? 0, i === 0 ? [] : [seed])))
  await until(
    'peers know each other',
    async () => (await Promise.all(all.map((child) => child.call('live')))).every((live) => live === subscribers),
    60_000,
    100,
  )
  const events = kind === 'original' ? unthrottledEventCount : count
  return { all, say: () => all[0].call(kind === 'original' ? 'sayBuffered' : 'say', events), events }
}

/**
 * Sets up a benchmark for events that have no listener. Only the last event has one, and its arrival shows that all the
 * others have arrived too.
 */
async function startWithoutListener(): Promise<PubSubGroup> {
  const setup = await startPeers('ours', 1)
  const sender = setup.all[0] as Child<EventsCommands>
  const say = async (): Promise<{ startedAt: number }> => {
    const said = await sender.call('say', count - 1, 'tock')
    await sender.call('say', 1)
    return said
  }
  return { ...setup, say, heard: 1 }
}

async function startBroker(kind: 'redis' | 'nats', subscribers: number): Promise<PubSubGroup> {
  const server = await (kind === 'redis' ? startRedis : startNats)()
  const all = await spawnAll<BrokerEventsCommands>(subscribers, 'broker-events')
  await Promise.all(all.map((child) => child.call('connect', kind, server.port)))
  await Promise.all(all.slice(1).map((child) => child.call('hear')))
  return { all, say: () => all[0].call('say', count), events: count, server }
}

async function startMoleculer(subscribers: number, server?: Server): Promise<PubSubGroup> {
  const all = await spawnAll<MoleculerCommands>(subscribers, 'moleculer')
  const transport = server === undefined ? { tcp: await freePorts(all.length) } : { nats: server.port }
  await Promise.all(all.map((child) => child.call('load')))
  await Promise.all(all.map((child, i) => child.call('start', [i], transport)))
  await until(
    'nodes know each other',
    async () =>
      (await Promise.all(all.map((child) => child.call('known')))).every(({ fewest }) => fewest === subscribers),
    60_000,
    100,
  )
  await sleep(3_000) // Let the subscriptions propagate.
  return { all, say: () => all[0].call('say', unthrottledEventCount), events: unthrottledEventCount, server }
}

const startersForAllSystems = (subscribers: number): Starters<Metric> => ({
  ours: () => startPeers('ours', subscribers).then(createContender),
  original: () => startPeers('original', subscribers).then(createContender),
  moleculerTcp: () => startMoleculer(subscribers).then(createContender),
  moleculerNats: async () => createContender(await startMoleculer(subscribers, await startNats())),
  nats: () => startBroker('nats', subscribers).then(createContender),
  redis: () => startBroker('redis', subscribers).then(createContender),
})

const results: MetricResult[] = []
for (const [part, to, starters] of [
  ['one', 'to one subscriber', startersForAllSystems(1)],
  ['four', 'to each of four', startersForAllSystems(4)],
  ['sealed', 'to one, with a network key', { ours: () => startPeers('sealed', 1).then(createContender) }],
  ['unheard', 'to a peer without a listener', { ours: () => startWithoutListener().then(createContender) }],
] as const) {
  if (!args.runsPart(part)) continue
  const columns = await runInterleaved<Metric>(args, starters, { rounds, warmUps: 1 })
  results.push(
    { id: part, name: `events ${to}`, unit: '1/s', better: 'more', ...columns('rate') },
    { name: `CPU of the sender, ${to}`, unit: 'µs', ...columns('saying') },
    { name: `CPU of a receiver, ${to}`, unit: 'µs', ...columns('hearing') },
  )
}

report('events', results, args)
process.exit()
