/**
 * Measures the throughput of events of 100 bytes from one process to one and to four subscribers. No event may be lost
 * or out of order. Also the cost of an event at a peer that has no listener for it.
 *
 *     node --import tsx bench/events.ts [--rivals] [--quick] [--json] [--repetitions 5] [--only side …]
 */
import type { BrokerEventsCommands } from './children/broker-events.js'
import type { FramesCommands } from './children/floor-frames.js'
import type { MoleculerCommands } from './children/moleculer.js'
import type { Reception, EventsCommands } from './children/events.js'
import { endAll, spawnChildren, type Child } from './lib/child.js'
import { freePorts, type Kind } from './lib/peers.js'
import { readArguments, report, log, type Figure, type Side } from './lib/report.js'
import { sample, type Sample } from './lib/sample.js'
import { startNats, startRedis, type Server } from './lib/servers.js'
import { sleep, until } from './lib/time.js'

const args = readArguments()
const repetitions = args.repetitions ?? 5
const count = args.quick ? 100_000 : 200_000
/** Number of events for systems without backpressure. */
const smallCount = 10_000

/**
 * Results of all repetitions: events per second at the slowest subscriber, microseconds of CPU per event at the sender
 * and at the busiest subscriber, and the total number of events that were lost or out of order.
 */
interface Rates {
  rates: number[]
  saying: number[]
  hearing: number[]
  faults: number
}

const newRates = (): Rates => ({ rates: [], saying: [], hearing: [], faults: 0 })

/** Commands that all kinds of subscribers have. */
interface Listener {
  call(command: 'received'): Promise<Reception>
  call(command: 'clear'): Promise<void>
}

/** A connected sender with its subscribers. */
interface Setup {
  all: [Listener, ...Listener[]]
  say: () => Promise<{ begun: number }>
  events: number
  /** How many of the events have a listener; by default all. */
  heard?: number
  ended: readonly { end(): Promise<void> }[]
}

/** Measures one round, until all events have arrived or no more come, and adds its results. */
async function measure(
  { all: [sender, ...listeners], say, events, heard = events }: Setup,
  result: Rates,
): Promise<void> {
  await Promise.all(listeners.map((listener) => listener.call('clear')))
  await sleep(200)
  const cpu = async (): Promise<number[]> =>
    (await Promise.all([sender, ...listeners].map((each) => each.call('received')))).map(({ cpuMs }) => cpuMs)
  const before = await cpu()
  const { begun } = await say()
  let all: Reception[] = []
  let total = -1
  // poll rarely, because the subscribers need the cores
  await until(
    'events arrive',
    async () => {
      const last = total
      all = await Promise.all(listeners.map((listener) => listener.call('received')))
      total = all.reduce((sum, { count: received }) => sum + received, 0)
      return total === heard * listeners.length || (total === last && total > 0)
    },
    60_000,
    1_000,
  )
  result.faults += heard * listeners.length - total + all.reduce((sum, { outOfOrder }) => sum + outOfOrder, 0)
  const [saying = NaN, ...hearing] = (await cpu()).map((after, at) => ((after - (before[at] ?? NaN)) / events) * 1_000)
  result.saying.push(saying)
  result.hearing.push(Math.max(...hearing))
  result.rates.push((events / (Math.max(...all.map(({ last }) => last)) - begun)) * 1_000)
}

async function peers(kind: Kind, subscribers: number): Promise<Setup> {
  const children: Child<EventsCommands>[] = await spawnChildren(subscribers + 1, 'events')
  const ports = await freePorts(children.length)
  const seed = `127.0.0.1:${ports[0]}`
  await Promise.all(children.map((child, i) => child.call('start', kind, ports[i] ?? 0, i === 0 ? [] : [seed])))
  await until(
    'peers know each other',
    async () => {
      const live = await Promise.all(children.map((child) => child.call('live')))
      return live.every((count) => count === subscribers)
    },
    60_000,
    100,
  )
  const all = children as [Child<EventsCommands>, ...Child<EventsCommands>[]]
  const events = kind === 'original' ? smallCount : count
  return { all, say: () => all[0].call(kind === 'original' ? 'sayBuffered' : 'say', events), events, ended: children }
}

/** Events without a listener, and then one with a listener, which shows that all have arrived. */
async function unheard(): Promise<Setup> {
  const setup = await peers('ours', 1)
  const sender = setup.all[0] as Child<EventsCommands>
  const say = async (): Promise<{ begun: number }> => {
    const said = await sender.call('say', count - 1, 'tock')
    await sender.call('say', 1)
    return said
  }
  return { ...setup, say, heard: 1 }
}

async function floor(subscribers: number): Promise<Setup> {
  const children: Child<FramesCommands>[] = await spawnChildren(subscribers + 1, 'floor-frames')
  const all = children as [Child<FramesCommands>, ...Child<FramesCommands>[]]
  const port = await all[0].call('listen')
  await Promise.all(children.slice(1).map((child) => child.call('subscribe', port)))
  return { all, say: () => all[0].call('say', count), events: count, ended: children }
}

async function broker(kind: 'redis' | 'nats', subscribers: number): Promise<Setup> {
  const server = await (kind === 'redis' ? startRedis : startNats)()
  const children: Child<BrokerEventsCommands>[] = await spawnChildren(subscribers + 1, 'broker-events')
  const all = children as [Child<BrokerEventsCommands>, ...Child<BrokerEventsCommands>[]]
  await Promise.all(children.map((child) => child.call('connect', kind, server.port)))
  await Promise.all(children.slice(1).map((child) => child.call('hear')))
  return { all, say: () => all[0].call('say', count), events: count, ended: [...children, server] }
}

async function moleculer(subscribers: number, server?: Server): Promise<Setup> {
  const children: Child<MoleculerCommands>[] = await spawnChildren(subscribers + 1, 'moleculer')
  const all = children as [Child<MoleculerCommands>, ...Child<MoleculerCommands>[]]
  const transport = server === undefined ? { tcp: await freePorts(children.length) } : { nats: server.port }
  await Promise.all(children.map((child) => child.call('load')))
  await Promise.all(children.map((child, i) => child.call('start', [i], transport)))
  await until(
    'nodes know each other',
    async () =>
      (await Promise.all(children.map((child) => child.call('known')))).every(({ fewest }) => fewest === subscribers),
    60_000,
    100,
  )
  await sleep(3_000) // until each node knows the subscriptions of the others
  const ended = server === undefined ? children : [...children, server]
  return { all, say: () => all[0].call('say', smallCount), events: smallCount, ended }
}

/** A side, or this library with a network key, or without a listener. */
type Variant = Side | 'sealed' | 'unheard'

const setups: Partial<Record<Variant, (subscribers: number) => Promise<Setup>>> = {
  floor,
  ours: (subscribers) => peers('ours', subscribers),
  sealed: (subscribers) => peers('sealed', subscribers),
  unheard,
  original: (subscribers) => peers('original', subscribers),
  moleculerTcp: (subscribers) => moleculer(subscribers),
  moleculerNats: async (subscribers) => moleculer(subscribers, await startNats()),
  nats: (subscribers) => broker('nats', subscribers),
  redis: (subscribers) => broker('redis', subscribers),
}

/** Measures all sides in turn, so that other load affects them alike. The waiting processes are idle. */
async function measureAll(subscribers: number): Promise<Partial<Record<Variant, Rates>>> {
  const measured: Partial<Record<Variant, Rates>> = {}
  const sides: { name: string; setup: Setup; rates: Rates }[] = []
  for (const [name, setUp] of Object.entries(setups) as [Variant, (count: number) => Promise<Setup>][]) {
    if (!args.wants(name === 'sealed' || name === 'unheard' ? 'ours' : name)) continue
    if (name === 'unheard' && subscribers > 1) continue
    const rates = (measured[name] = newRates())
    sides.push({ name, setup: await setUp(subscribers), rates })
  }
  // the first round warms up
  for (const { setup } of sides) await measure(setup, newRates())
  for (let i = 0; i < repetitions; i++) for (const { setup, rates } of sides) await measure(setup, rates)
  for (const { name, setup, rates } of sides) {
    log(`${name} to ${subscribers}: ${rates.rates.map((each) => each.toFixed(0)).join(' ')}, ${rates.faults} faults`)
    await endAll(setup.ended)
  }
  return measured
}

/** Measures the CPU time of an event that a peer keeps for repairs, but has no other peer to send to. */
async function measureAlone(): Promise<Figure> {
  const setup = await peers('ours', 0)
  const rates = newRates()
  for (let i = 0; i <= repetitions; i++) await measure(setup, rates)
  await endAll(setup.ended)
  return {
    name: 'CPU per event where it is said, without a network',
    unit: 'µs',
    ours: sample(rates.saying.slice(1)),
    note: 'making, encoding and storing it',
  }
}

const figures: Figure[] = []
for (const [subscribers, atLeast, to] of [
  [1, 600_000, 'one subscriber'],
  [4, 300_000, 'each of four'],
] as const) {
  const { sealed, unheard: ignored, ...measured } = await measureAll(subscribers)
  const each = (pick: (rates: Rates) => Sample | undefined): Pick<Figure, 'ours' | 'floor' | 'rivals'> => {
    const { ours, floor, ...rest } = measured
    const rivals = Object.fromEntries(Object.entries(rest).map(([name, rates]) => [name, pick(rates)]))
    return { ours: ours && pick(ours), floor: floor && pick(floor), rivals }
  }
  figures.push(
    {
      name: `say to hear, to ${to}`,
      unit: '/s',
      better: 'more',
      target: { atLeast },
      ...each(({ rates }) => sample(rates)),
      reason: 'all processes share the cores, so the CPU times below limit the rate',
      note:
        `${count} events a time, at the slowest; telepathine 0.3.3 and moleculer, which do not say when they have ` +
        `enough: ${smallCount}; NATS and Redis are a process more on the same cores; floor: frames by msgpackr over ` +
        'TCP',
    },
    {
      name: `the same with a network key, to ${to}`,
      unit: '/s',
      better: 'more',
      ours: sealed && sample(sealed.rates),
      note: `TLS; ${sealed?.faults ?? 0} lost or out of order`,
    },
    {
      name: `lost or out of order, to ${to}`,
      unit: 'count',
      target: { atMost: 0 },
      ...each(({ faults }) => sample([faults])),
    },
    {
      name: `CPU per event where it is said, to ${to}`,
      unit: 'µs',
      ...each(({ saying }) => sample(saying)),
      ...(subscribers === 1 ? { target: { atMost: 1.2 } } : {}),
      reason:
        'the sender keeps each event with its version and lifetime, to repair losses. The last row has the time ' +
        'before anything is sent. The floor, NATS and Redis keep no event',
    },
    {
      name: `CPU per event where it is heard, to ${to}`,
      unit: 'µs',
      ...each(({ hearing }) => sample(hearing)),
      ...(subscribers === 1 ? { target: { atMost: 1.3 } } : {}),
      reason:
        'the floor only decodes an event and calls the handler. A peer also checks its order, and keeps it to ' +
        'repair the losses of others',
    },
  )
  if (ignored === undefined) continue
  if (ignored.faults > 0) throw new Error('the last event did not arrive')
  figures.push({
    name: 'CPU per event at a peer without a listener for it',
    unit: 'µs',
    ours: sample(ignored.hearing),
    note: 'the peer does not decode the value. It still counts the event, and keeps it to repair losses of others',
  })
}
if (args.wants('ours')) figures.push(await measureAlone())

report('events', figures, args)
process.exit()
