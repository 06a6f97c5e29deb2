/**
 * Measures shared maps with the `persistShared` option. Every scenario kills the writer, restarts it from its
 * directory, and verifies all values.
 *
 * - `writes`, `restart`: write throughput and restart time, compared with Redis and its append-only file.
 * - `growth`: load time, directory size and memory per key, at 100,000 and at a million keys.
 * - `stalls`: the longest event loop stall while writing, compacting and loading a million keys.
 * - `cpu`: CPU time per write, with and without the option.
 *
 * ```
 * node --import tsx bench/persistence.ts [--rivals] [--quick] [writes restart growth stalls cpu]
 * ```
 */
import { readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import type { PersistenceCommands } from './children/persistence.js'
import { childFlags } from './lib/arguments.js'
import { endAll, spawnChild, type Child } from './lib/child.js'
import { directoryBytes, createTempDir } from './lib/directories.js'
import { withoutSetup, runInterleaved, type RoundResults } from './lib/interleave.js'
import { compactAppendOnlyFile, waitForRedisLoad } from './lib/redis.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { startRedis, type Server } from './lib/servers.js'
import { formatNumber } from './lib/table.js'
import { now } from './lib/time.js'
import { stallV8Flags } from './lib/stall-monitor.js'
import { readProcessUsage } from './lib/usage.js'
import type { WriteRange } from './lib/writes.js'

type Process = Child<PersistenceCommands>

const scenarios = {
  writes: measureThroughput,
  restart: measureRestart,
  growth: measureGrowth,
  stalls: measureStalls,
  cpu: measureCpu,
}
const args = readArguments(Object.keys(scenarios))
const scaleForQuickMode = (count: number): number => (args.quick ? count / 20 : count)
const rounds = (usual: number): { rounds: number } => ({ rounds: args.repetitions ?? usual })
const [smallKeyCount, largeKeyCount] = [scaleForQuickMode(100_000), scaleForQuickMode(1_000_000)]
const directory = createTempDir()

const spawn = (execArgv: string[] = []): Promise<Process> => spawnChild('persistence', { execArgv })
const spawnRedis = (): Promise<Server> => startRedis({ fsync: 'everysec', directory })
const fill = (keys: number): WriteRange => ({ first: 0, count: keys, keys })

async function measureThroughput(): Promise<MetricResult[]> {
  const count = scaleForQuickMode(300_000)
  const [warmUp, writes] = withWarmUp(count, 'new keys')

  async function ours(): Promise<RoundResults<'rate' | 'cpuUs'>> {
    const writer = await startEmpty()
    await writer.call('write', warmUp)
    const { ms, cpuMs } = await writer.call('write', writes)
    await kill(writer)
    await restartPeer(writes)
    return { rate: (count * 1_000) / ms, cpuUs: (cpuMs * 1_000) / count }
  }

  async function redis(): Promise<RoundResults<'rate' | 'cpuUs'>> {
    emptyDirectory()
    const [server, client] = [await spawnRedis(), await spawn()]
    await client.call('writeToRedis', server.port, warmUp)
    const before = readProcessUsage(server.pid).cpuMs
    const { ms } = await client.call('writeToRedis', server.port, writes)
    const cpuMs = readProcessUsage(server.pid).cpuMs - before
    await kill(server)
    await restartRedis(client, writes)
    await client.end()
    return { rate: (count * 1_000) / ms, cpuUs: (cpuMs * 1_000) / count }
  }

  const columns = await runInterleaved(args, { ours: withoutSetup(ours), redisAof: withoutSetup(redis) }, rounds(5))
  return [
    {
      name: 'write throughput',
      unit: '1/s',
      better: 'more',
      ...columns('rate'),
      note: 'ours writes in its own process and waits for the final sync; Redis is called over loopback and does not',
    },
    { name: 'CPU per write', unit: 'µs', ...columns('cpuUs'), note: 'for Redis, the server without its client' },
  ]
}

async function measureRestart(): Promise<MetricResult[]> {
  type Restart = RoundResults<'logMs' | 'compactedMs' | 'bytes'>
  const writes = fill(smallKeyCount)

  async function ours(): Promise<Restart> {
    await writeAndCrash(writes)
    return {
      logMs: await restartPeer(writes),
      bytes: directoryBytes(directory) / smallKeyCount,
      compactedMs: await restartPeer(writes),
    }
  }

  async function redis(): Promise<Restart> {
    emptyDirectory()
    const [server, client] = [await spawnRedis(), await spawn()]
    await client.call('writeToRedis', server.port, writes)
    await kill(server)
    const logMs = await restartRedis(client, writes)
    const compactedMs = await restartRedis(client, writes)
    await client.end()
    return { logMs, bytes: directoryBytes(directory) / smallKeyCount, compactedMs }
  }

  const columns = await runInterleaved(args, { ours: withoutSetup(ours), redisAof: withoutSetup(redis) }, rounds(5))
  return [
    {
      name: `restart after a kill, ${formatNumber(smallKeyCount)} keys`,
      unit: 'ms',
      ...columns('logMs'),
      note: 'from spawning the process until the data is readable',
    },
    { name: 'restart from a compacted file', unit: 'ms', ...columns('compactedMs') },
    { name: 'compacted file size per key', unit: 'bytes', ...columns('bytes') },
  ]
}

async function measureGrowth(): Promise<MetricResult[]> {
  const units = { 'load time': 'µs', 'load CPU': 'µs', directory: 'bytes', memory: 'bytes', 'peak RSS': 'bytes' }
  type Metric = keyof typeof units
  const metrics = Object.keys(units) as Metric[]

  async function load(keys: number): Promise<Record<Metric, number>> {
    await writeAndCrash(fill(keys))
    const savedBytes = directoryBytes(directory)
    const reader = await spawn(['--expose-gc'])
    const [usedBefore, peakBefore] = [await reader.call('usedBytes'), await reader.call('peakBytes')]
    const { ms, cpuMs } = await reader.call('start', directory)
    await reader.call('flush')
    const [used, peak] = [await reader.call('usedBytes'), await reader.call('peakBytes')]
    await reader.call('verify', fill(keys))
    await reader.end()
    return {
      'load time': (ms * 1_000) / keys,
      'load CPU': (cpuMs * 1_000) / keys,
      directory: savedBytes / keys,
      memory: (used - usedBefore) / keys,
      'peak RSS': (peak - peakBefore) / keys,
    }
  }

  async function ours(): Promise<RoundResults<string>> {
    const [usual, many] = [await load(smallKeyCount), await load(largeKeyCount)]
    return Object.fromEntries(
      metrics.flatMap((name) => [
        [name, many[name]],
        [`${name} ratio`, many[name] / usual[name]],
      ]),
    )
  }

  const columns = await runInterleaved(args, { ours: withoutSetup(ours) }, rounds(3))
  return metrics.flatMap((name) => [
    { name: `${name} per key, ${formatNumber(largeKeyCount)} keys`, unit: units[name], ...columns(name) },
    { name: `${name} per key, relative to ${formatNumber(smallKeyCount)}`, unit: 'times', ...columns(`${name} ratio`) },
  ])
}

async function measureStalls(): Promise<MetricResult[]> {
  const phases = ['writing without the option', 'writing', 'compacting', 'loading'] as const

  async function startWatched(persistShared: string | false): Promise<Process> {
    const child = await spawn(stallV8Flags)
    await child.call('watchTurns')
    await child.call('start', persistShared)
    await child.call('flush')
    return child
  }

  async function ours(): Promise<RoundResults<(typeof phases)[number]>> {
    let writes = fill(largeKeyCount)
    const plain = await startWatched(false)
    await plain.call('longestStall')
    await plain.call('write', writes)
    const without = await plain.call('longestStall')
    await plain.end()

    emptyDirectory()
    const writer = await startWatched(directory)
    await writer.call('longestStall')
    await writer.call('write', writes)
    const writing = await writer.call('longestStall')
    // Keep overwriting keys until the old file is gone, which shows that a compaction has replaced it.
    const oldFiles = readdirSync(directory)
    while (readdirSync(directory).some((name) => oldFiles.includes(name))) {
      writes = { first: writes.first + writes.count, count: largeKeyCount / 10, keys: largeKeyCount }
      if (writes.first > 10 * largeKeyCount) throw new Error(`the file was not compacted after ${writes.first} writes`)
      await writer.call('write', writes)
    }
    const compacting = await writer.call('longestStall')
    await kill(writer)

    const reader = await startWatched(directory)
    const loading = await reader.call('longestStall')
    await reader.call('verify', writes)
    await reader.end()
    return { 'writing without the option': without, writing, compacting, loading }
  }

  const columns = await runInterleaved(args, { ours: withoutSetup(ours) }, rounds(3))
  return phases.map((phase) => ({ name: `longest event-loop block, ${phase}`, unit: 'ms', ...columns(phase) }))
}

async function measureCpu(): Promise<MetricResult[]> {
  const workloads: Record<string, Workload> = {
    'distinct keys': { target: 'new keys', count: scaleForQuickMode(200_000) },
    'distinct keys, two peers': { target: 'new keys', count: scaleForQuickMode(200_000), hasReplica: true },
    'hot key': { target: 'one key', count: scaleForQuickMode(500_000) },
    'hot key, 100 writes/s': { target: 'one key', count: scaleForQuickMode(400), delayMs: 10 },
  }
  const results: MetricResult[] = []
  for (const [name, workload] of Object.entries(workloads)) {
    const measure = async (round: number): Promise<RoundResults<'with' | 'without' | 'ratio'>> => {
      const taken = { with: NaN, without: NaN }
      const sides = ['with', 'without'] as const
      for (const side of round % 2 === 0 ? sides : sides.toReversed()) {
        taken[side] = await cpuUsPerWrite(workload, side === 'with' && directory)
      }
      return { ...taken, ratio: taken.with / taken.without }
    }
    const columns = await runInterleaved(args, { ours: async () => ({ measure }) }, rounds(5))
    results.push(
      { name: `${name}: CPU per write without the option`, unit: 'µs', ...columns('without') },
      { name: `${name}: with the option`, unit: 'times', ...columns('ratio') },
    )
  }
  return results
}

interface Workload {
  readonly target: 'new keys' | 'one key'
  readonly count: number
  readonly delayMs?: number
  /** Whether a second peer receives the writes. Its CPU time isn't counted. */
  readonly hasReplica?: boolean
}

async function cpuUsPerWrite(workload: Workload, persistShared: string | false): Promise<number> {
  const { target, count, delayMs = 0, hasReplica = false } = workload
  const [warmUp, writes] = withWarmUp(count, target)
  const writer = await startEmpty(persistShared)
  const replicas = hasReplica ? [await spawn()] : []
  for (const replica of replicas) {
    await replica.call('start', false, [await writer.call('joined')])
    await replica.call('joined')
  }
  await writer.call('write', warmUp)
  const { cpuMs } = await writer.call('write', writes, delayMs)
  await kill(writer)
  await endAll(replicas)
  if (persistShared !== false) await restartPeer(writes)
  return (cpuMs * 1_000) / count
}

function withWarmUp(count: number, target: Workload['target']): [warmUp: WriteRange, measured: WriteRange] {
  const first = scaleForQuickMode(50_000)
  const keys = target === 'one key' ? 1 : first + count
  return [
    { first: 0, count: first, keys },
    { first, count, keys },
  ]
}

async function startEmpty(persistShared: string | false = directory): Promise<Process> {
  emptyDirectory()
  const child = await spawn()
  await child.call('start', persistShared)
  return child
}

/** Makes the writes in an empty directory and kills the writer, leaving the directory as a crash would. */
async function writeAndCrash(writes: WriteRange): Promise<void> {
  const writer = await startEmpty()
  await writer.call('write', writes)
  await kill(writer)
}

/** Returns the milliseconds until a new process has loaded the directory. Also verifies and compacts the data. */
async function restartPeer(writes: WriteRange): Promise<number> {
  const started = now()
  const reader = await spawn()
  await reader.call('start', directory)
  const ms = now() - started
  await reader.call('verify', writes)
  await reader.call('flush')
  await reader.end()
  return ms
}

/** The Redis equivalent of {@link restartPeer}. */
async function restartRedis(client: Process, writes: WriteRange): Promise<number> {
  const started = now()
  const server = await spawnRedis()
  try {
    await waitForRedisLoad(server.port)
    const ms = now() - started
    await client.call('verifyRedis', server.port, writes)
    await compactAppendOnlyFile(server.port)
    return ms
  } finally {
    await server.end()
  }
}

function kill(victim: Process | Server): Promise<void> {
  // When profiling, let the process exit normally, because a killed process writes no CPU profile.
  if (!childFlags.includes('--cpu-prof')) victim.signal('SIGKILL')
  return victim.end()
}

function emptyDirectory(): void {
  for (const name of readdirSync(directory)) rmSync(join(directory, name), { recursive: true })
}

const results: MetricResult[] = []
for (const [name, measure] of Object.entries(scenarios)) if (args.runsPart(name)) results.push(...(await measure()))
report('persistence', results, args)
process.exit()
