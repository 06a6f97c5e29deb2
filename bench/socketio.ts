/**
 * Measures three Socket.IO servers with this library's adapter and with the Redis adapter: broadcast throughput from
 * one server to the clients of all three, broadcast latency, and what happens when a server crashes or stalls.
 *
 * ```
 * node --import tsx bench/socketio.ts [--rivals] [flood delay death stall]
 * ```
 */
import type { SocketIOCommands } from './children/socketio.js'
import { endAll, spawnChild, type Child } from './lib/child.js'
import { runInterleaved, type GetMetricStats, type Contender, type RoundResults } from './lib/interleave.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { startRedis, type Server } from './lib/servers.js'
import { sleep, until } from './lib/time.js'

const args = readArguments(['flood', 'delay', 'death', 'stall'])
const packetCount = args.quick ? 5_000 : 30_000
const latencyPacketCount = args.quick ? 50 : 200
const stallDurationMs = 2_000

type Process = Child<SocketIOCommands>
interface Deployment {
  readonly clients: Process
  readonly servers: Process[]
  /** Starts a server that joins the others, and returns its port. */
  add(): Promise<number>
}
type Measure<Metric extends string> = (deployment: Deployment) => Promise<RoundResults<Metric>>

async function startDeployment<Metric extends string>(
  start: (server: Process) => Promise<{ port: number }>,
  measure: Measure<Metric>,
  ...others: Server[]
): Promise<Contender<Metric>> {
  const clients = await spawnChild<SocketIOCommands>('socketio')
  const servers: Process[] = []
  const add = async (): Promise<number> => {
    const server = await spawnChild<SocketIOCommands>('socketio')
    const { port } = await start(server)
    servers.push(server)
    await Promise.all(servers.map((each) => each.call('knows', servers.length)))
    return port
  }
  await clients.call('connect', [await add(), await add(), await add()], 1)
  return {
    measure: () => clients.call('clear').then(() => measure({ clients, servers, add })),
    processes: [clients, ...servers, ...others],
  }
}

function compare<Metric extends string>(measure: Measure<Metric>, rounds: number): Promise<GetMetricStats<Metric>> {
  const seeds: string[] = []
  const startOurs = async (server: Process): Promise<{ port: number }> => {
    const started = await server.call('ours', seeds)
    seeds.push(started.name)
    return started
  }
  const redisAdapter = async (): Promise<Contender<Metric>> => {
    const redis = await startRedis()
    return startDeployment((server) => server.call('redis', redis.port), measure, redis)
  }
  const starters = { ours: () => startDeployment(startOurs, measure), redisAdapter }
  return runInterleaved(args, starters, { rounds: args.repetitions ?? rounds, warmUps: 1 })
}

/** Broadcasts from one server, and measures until the clients of all servers have received every packet. */
async function measureThroughput({ clients, servers }: Deployment): Promise<RoundResults<'rate' | 'cpu'>> {
  const cpuMs = async (): Promise<number> =>
    (await Promise.all(servers.map((server) => server.call('cpuMs')))).reduce((sum, ms) => sum + ms, 0)
  const before = await cpuMs()
  const { startedAt } = await servers[0]!.call('flood', packetCount)
  await until(
    'all arrives',
    async () => (await clients.call('received')).every(({ count }) => count >= packetCount),
    60_000,
  )
  const received = await clients.call('received')
  if (received.some(({ outOfOrder }) => outOfOrder > 0)) throw new Error('packets were out of order')
  return {
    rate: (packetCount / (Math.max(...received.map(({ last }) => last)) - startedAt)) * 1_000,
    cpu: (((await cpuMs()) - before) / packetCount) * 1_000,
  }
}

/** Measures the latency of individual packets to the other servers' clients. */
async function measureLatency({ clients, servers }: Deployment): Promise<RoundResults<'ms'>> {
  await servers[0]!.call('tick', latencyPacketCount)
  await sleep(100)
  const delays = (await clients.call('received')).slice(1).flatMap((each) => each.delays)
  return { ms: summarize(delays)!.median }
}

/** Freezes one server while another broadcasts, and counts the packets that its client misses. */
async function measureStall({ clients, servers }: Deployment): Promise<RoundResults<'missed'>> {
  servers[2]!.signal('SIGSTOP')
  const done = servers[0]!.call('tick', stallDurationMs / 5)
  await sleep(stallDurationMs)
  servers[2]!.signal('SIGCONT')
  await done
  await sleep(1_000)
  const [here, , there] = await clients.call('received')
  return { missed: here!.count - there!.count + there!.outOfOrder }
}

/**
 * Measures a server crash. Adds a server, and counts the earlier packets that its client receives, which should be
 * none. Then kills that server, and immediately calls `fetchSockets` on another one.
 */
async function measureCrash({ servers, add }: Deployment): Promise<RoundResults<'old' | 'ms' | 'failed'>> {
  await servers[0]!.call('tick', 20)
  const client = await spawnChild<SocketIOCommands>('socketio')
  await client.call('connect', [await add()], 1)
  await sleep(200)
  const old = (await client.call('received'))[0]!.count
  const victim = servers.pop()!
  victim.signal('SIGKILL')
  const { ms, sockets } = await servers[0]!.call('fetch')
  await endAll([client, victim])
  await Promise.all(servers.map((each) => each.call('knows', servers.length)))
  return sockets < 0 ? { old, failed: 1 } : { old, failed: 0, ms }
}

const results: MetricResult[] = []
if (args.runsPart('flood')) {
  const columns = await compare(measureThroughput, 9)
  results.push(
    {
      id: 'flood',
      name: 'broadcasts to the clients of three servers',
      unit: '1/s',
      better: 'more',
      ...columns('rate'),
    },
    { name: 'CPU of the three servers for each', unit: 'µs', ...columns('cpu'), note: 'without that of Redis' },
  )
}
if (args.runsPart('delay')) {
  const columns = await compare(measureLatency, 5)
  results.push({ name: 'one broadcast to a client of another server', unit: 'ms', ...columns('ms') })
}
if (args.runsPart('death')) {
  const columns = await compare(measureCrash, 5)
  results.push(
    { name: 'fetchSockets right after a SIGKILL of another server', unit: 'ms', ...columns('ms') },
    { name: 'failures of that call, in each round', unit: 'count', ...columns('failed') },
    { name: 'old packets at a new server', unit: 'count', ...columns('old') },
  )
}
if (args.runsPart('stall')) {
  const name = `packets missed or out of order, when a server stood still for ${stallDurationMs / 1_000} s`
  results.push({ name, unit: 'count', ...(await compare(measureStall, 1))('missed') })
}
report('socketio', results, args)
process.exit()
