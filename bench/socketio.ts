/**
 * Measures three Socket.IO servers, with this library's adapter and with that of Redis: how many broadcasts one of them
 * sends to the clients of all, how long one takes, and what happens when a server dies or stands still.
 * Release 1.1.0 runs in turns with both.
 *
 *     node --import tsx bench/socketio.ts [--rivals] [--quick] [--json] [--only side …]
 */
import type { SocketIOCommands } from './children/socketio.js'
import { endAll, spawnChild, spawnChildren, type Child } from './lib/child.js'
import { entryOf, releaseFolder } from './lib/release.js'
import { readArguments, report, log, type Figure } from './lib/report.js'
import { sample } from './lib/sample.js'
import { startRedis, type Server } from './lib/servers.js'
import { sleep, until } from './lib/time.js'

const args = readArguments()
const repetitions = args.repetitions ?? (args.quick ? 2 : 5)
const packets = args.quick ? 5_000 : 30_000
const ticks = args.quick ? 50 : 200
const stallMs = 2_000

type Process = Child<SocketIOCommands>
interface Measured {
  rates: number[]
  delays: number[]
  cpu: number[]
  fetches: number[]
  failed: number
  missed: number
  old: number
}
interface Side {
  readonly name: string
  readonly measured: Measured
  readonly clients: Process
  readonly servers: Process[]
  ports: number[]
  /** Starts a server that joins the others. */
  add(): Promise<{ server: Process; port: number }>
}

const ends: (() => Promise<void>)[] = []

async function addSide(name: string, start: (server: Process) => Promise<{ port: number }>): Promise<Side> {
  const clients = await spawnChild<SocketIOCommands>('socketio')
  const servers: Process[] = []
  const ports: number[] = []
  const side: Side = {
    name,
    clients,
    servers,
    ports,
    measured: { rates: [], delays: [], cpu: [], fetches: [], failed: 0, missed: 0, old: 0 },
    async add() {
      const [server] = await spawnChildren<SocketIOCommands>(1, 'socketio')
      const { port } = await start(server!)
      servers.push(server!)
      ports.push(port)
      await Promise.all(servers.map((each) => each.call('knows', servers.length)))
      return { server: server!, port }
    },
  }
  for (let i = 0; i < 3; i++) await side.add()
  await clients.call('connect', ports, 1)
  ends.push(() => endAll([clients, ...servers]))
  return side
}

/** Broadcasts by one server until the clients of all have everything. */
async function flood({ name, measured, clients, servers }: Side): Promise<void> {
  await clients.call('clear')
  const cpu = async (): Promise<number> => {
    return (await Promise.all(servers.map((server) => server.call('cpuMs')))).reduce((sum, ms) => sum + ms, 0)
  }
  const before = await cpu()
  const { begun } = await servers[0]!.call('flood', packets)
  const haveAll = async (): Promise<boolean> => {
    return (await clients.call('received')).every(({ count }) => count >= packets)
  }
  await until('all arrives', haveAll, 60_000)
  const received = await clients.call('received')
  measured.rates.push((packets / (Math.max(...received.map(({ last }) => last)) - begun)) * 1_000)
  measured.cpu.push((((await cpu()) - before) / packets) * 1_000)
  measured.missed += received.reduce((sum, { outOfOrder }) => sum + outOfOrder, 0)
  log(`${name}: ${measured.rates.at(-1)?.toFixed(0)}/s, ${measured.cpu.at(-1)?.toFixed(1)} µs of CPU each`)
}

/** The delay of single packets to the clients of the other servers. */
async function tick({ name, measured, clients, servers }: Side): Promise<void> {
  await clients.call('clear')
  await servers[0]!.call('tick', ticks)
  await sleep(100)
  const delays = (await clients.call('received')).slice(1).flatMap((each) => each.delays)
  measured.delays.push(sample(delays)!.median)
  log(`${name}: ${measured.delays.at(-1)?.toFixed(2)} ms`)
}

/** One server stands still while another broadcasts. */
async function stall({ name, measured, clients, servers }: Side): Promise<void> {
  await clients.call('clear')
  servers[2]!.signal('SIGSTOP')
  const done = servers[0]!.call('tick', stallMs / 5)
  await sleep(stallMs)
  servers[2]!.signal('SIGCONT')
  await done
  await sleep(1_000)
  const [here, , there] = await clients.call('received')
  measured.missed += here!.count - there!.count + there!.outOfOrder
  log(`${name}: ${here!.count} sent, ${there!.count} received after a standstill`)
}

/** A server joins, its client gets nothing old; then it dies, and another one asks for all sockets at once. */
async function die({ name, measured, clients, servers, ports, add }: Side): Promise<void> {
  await servers[0]!.call('tick', 20)
  const { server, port } = await add()
  const client = await spawnChild<SocketIOCommands>('socketio')
  await client.call('connect', [port], 1)
  await sleep(200)
  measured.old += (await client.call('received'))[0]!.count
  server.signal('SIGKILL')
  const { ms, sockets } = await servers[0]!.call('fetch')
  measured.fetches.push(ms)
  if (sockets < 0) measured.failed++
  log(`${name}: ${ms.toFixed(1)} ms for ${sockets} sockets after a SIGKILL`)
  servers.pop()
  ports.pop()
  await endAll([client, server])
  await Promise.all(servers.map((each) => each.call('knows', servers.length)))
  await clients.call('clear')
}

/** @param entries the modules of an earlier release; none for these sources */
function addOurs(name: string, entries: string[] = []): Promise<Side> {
  const seeds: string[] = []
  return addSide(name, async (server) => {
    const started = await server.call('ours', seeds, entries)
    seeds.push(started.name)
    return started
  })
}

const sides: Side[] = []
let redis: Server | undefined
if (args.wants('ours')) {
  const release = releaseFolder('1.1.0')
  sides.push(await addOurs('ours'), await addOurs('1.1.0', [entryOf(release, '.'), entryOf(release, './socket.io')]))
}
if (args.wants('redisAdapter')) {
  redis = await startRedis()
  ends.push(() => redis!.end())
  sides.push(await addSide('Redis', (server) => server.call('redis', redis!.port)))
}

// the first round warms up; the sides take turns, so that other load affects them alike
for (const side of sides) await flood(side)
for (const { measured } of sides) measured.rates.length = measured.cpu.length = 0
for (let i = 0; i < repetitions; i++) {
  for (const side of sides) await flood(side)
  for (const side of sides) await tick(side)
  for (const side of sides) await die(side)
}
for (const side of sides) await stall(side)
for (const end of ends.toReversed()) await end()

const of = (name: string): Measured | undefined => sides.find((side) => side.name === name)?.measured
const [ours, released, theirs] = [of('ours'), of('1.1.0'), of('Redis')]
const count = (value: number | undefined) => (value === undefined ? undefined : sample([value]))

/** A figure divided by that of the release in the same round. */
function byRelease(name: string, figure: 'rates' | 'cpu' | 'delays'): Figure {
  const ratios = ours?.[figure].flatMap((value, i) => value / (released?.[figure][i] ?? NaN) || []) ?? []
  const row = { name: `${name} by 1.1.0`, unit: 'times', ours: sample(ratios) } as const
  return figure === 'rates' ? { ...row, better: 'more', target: { atLeast: 1 } } : { ...row, target: { atMost: 1 } }
}

report(
  'socketio',
  [
    {
      name: 'broadcasts to the clients of three servers',
      unit: '1/s',
      better: 'more',
      ours: sample(ours?.rates ?? []),
      rivals: { redisAdapter: sample(theirs?.rates ?? []) },
      note: `${packets} packets of 100 bytes from one server; one client at each`,
    },
    {
      name: 'CPU of the three servers for each',
      unit: 'µs',
      note: 'without that of Redis',
      ours: sample(ours?.cpu ?? []),
      rivals: { redisAdapter: sample(theirs?.cpu ?? []) },
    },
    {
      name: 'one broadcast to a client of another server',
      unit: 'ms',
      ours: sample(ours?.delays ?? []),
      rivals: { redisAdapter: sample(theirs?.delays ?? []) },
    },
    {
      name: 'fetchSockets right after a SIGKILL of another server',
      unit: 'ms',
      target: { atMost: 100, statistic: 'max' },
      ours: sample(ours?.fetches ?? []),
      ...(theirs?.failed
        ? { gaveUp: { redisAdapter: `fails after ${Math.round(Math.min(...theirs.fetches))} ms` } }
        : { rivals: { redisAdapter: sample(theirs?.fetches ?? []) } }),
    },
    {
      name: 'packets that were missed or out of order',
      unit: 'count',
      target: { atMost: 0 },
      ours: count(ours?.missed),
      rivals: { redisAdapter: count(theirs?.missed) },
      note: `also while a server stood still for ${stallMs / 1_000} s`,
    },
    {
      name: 'old packets at a new server',
      unit: 'count',
      target: { atMost: 0 },
      ours: count(ours?.old),
      rivals: { redisAdapter: count(theirs?.old) },
    },
    byRelease('broadcasts', 'rates'),
    byRelease('CPU for each', 'cpu'),
    byRelease('delay of one broadcast', 'delays'),
  ],
  args,
)
process.exit()
