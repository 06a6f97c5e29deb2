/**
 * Measures the throughput and latency of calls between two processes. NATS and Redis run as a third process, and only
 * BullMQ stores its calls (in Redis, without persistence). The other scenarios cover the CPU time for text of several
 * sizes, a slow worker, a killed worker, small calls during a large one, and many pending calls.
 *
 * ```
 * node --import tsx bench/calls.ts [--rivals] [speed sizes slow killed large memory]
 * ```
 */
import type { BrokerCallsCommands } from './children/broker-calls.js'
import type { CallsCommands } from './children/calls.js'
import type { MoleculerTransport, MoleculerCommands } from './children/moleculer.js'
import { quantile, type LoadResult } from './lib/load-generator.js'
import { endAll, spawnChild, type Child } from './lib/child.js'
import { runInterleaved, type Contender, type Starters, type RoundResults } from './lib/interleave.js'
import { freePorts } from './lib/peers.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { startNats, startRedis } from './lib/servers.js'
import { sleep } from './lib/time.js'

const args = readArguments(['speed', 'sizes', 'slow', 'killed', 'large', 'memory'])
const repetitions = args.repetitions ?? 5
const loadDurationMs = args.quick ? 300 : 1_000

interface Caller {
  call(command: 'flood', inflight: number, ms: number): Promise<LoadResult>
  end(): Promise<void>
}
/** Calls per second at a concurrency of 1, 64 and 256, and latency in milliseconds at a concurrency of 1. */
type Metric = 'at1' | 'at64' | 'at256' | 'p50' | 'p99'

function createContender(caller: Caller, ...others: Pick<Caller, 'end'>[]): Contender<Metric> {
  return { measure: () => measure(caller), processes: [caller, ...others] }
}

async function measure(caller: Caller): Promise<RoundResults<Metric>> {
  const run = async (inflight: number): Promise<LoadResult> => {
    const done = await caller.call('flood', inflight, loadDurationMs)
    if (Object.keys(done.failures).length > 0) throw new Error(`calls failed: ${JSON.stringify(done.failures)}`)
    return done
  }
  const { perSecond: at1, latencies } = await run(1)
  const [at64, at256] = [(await run(64)).perSecond, (await run(256)).perSecond]
  return { at1, at64, at256, p50: quantile(latencies, 0.5), p99: quantile(latencies, 0.99) }
}

/** Starts a caller, plus one worker for each mean service time in `serviceMs`. Each runs in its own process. */
async function startCluster(serviceMs: readonly number[], concurrency = 1): Promise<Child<CallsCommands>[]> {
  const children: Child<CallsCommands>[] = []
  for (let i = 0; i <= serviceMs.length; i++) children.push(await spawnChild<CallsCommands>('calls'))
  const [caller, ...workers] = children as [Child<CallsCommands>, ...Child<CallsCommands>[]]
  const name = await caller.call('start', [])
  for (const [i, worker] of workers.entries()) {
    await worker.call('start', [name])
    await worker.call('serve', serviceMs[i] ?? 0, concurrency)
  }
  await caller.call('found', 'echo', workers.length)
  return children
}

/** Starts a caller and a worker. */
async function startMoleculer(
  transport: MoleculerTransport,
): Promise<[Child<MoleculerCommands>, Child<MoleculerCommands>]> {
  const worker = await spawnChild<MoleculerCommands>('moleculer')
  const caller = await spawnChild<MoleculerCommands>('moleculer')
  await Promise.all([worker, caller].map((child) => child.call('load')))
  await Promise.all([worker.call('start', [0], transport), caller.call('start', [1], transport)])
  await caller.call('waitForEcho')
  return [caller, worker]
}

async function startBroker(kind: 'nats' | 'bullmq'): Promise<Contender<Metric>> {
  const server = kind === 'nats' ? await startNats() : await startRedis()
  const worker = await spawnChild<BrokerCallsCommands>('broker-calls')
  const caller = await spawnChild<BrokerCallsCommands>('broker-calls')
  await worker.call(kind, server.port, true)
  await caller.call(kind, server.port, false)
  return createContender(caller, worker, server)
}

const starters: Starters<Metric> = {
  ours: async () => createContender(...((await startCluster([0])) as [Child<CallsCommands>, Child<CallsCommands>])),
  moleculerTcp: async () => createContender(...(await startMoleculer({ tcp: await freePorts(2) }))),
  moleculerNats: async () => {
    const server = await startNats()
    return createContender(...(await startMoleculer({ nats: server.port })), server)
  },
  nats: () => startBroker('nats'),
  bullmq: () => startBroker('bullmq'),
}

const textSizes = { '1kB': 1e3, '10kB': 1e4, '100kB': 1e5, '1MB': 1e6, '8MB': 8e6 }

interface TextCaller {
  call(command: 'echoText', bytes: number, count: number): Promise<void>
  call(command: 'usage'): Promise<{ cpuMs: number }>
  end(): Promise<void>
}

/** Measures the CPU time per call of both processes, in milliseconds. */
function createTextContender(pair: readonly TextCaller[], bytes: number): Contender<'cpu'> {
  const count = Math.ceil(Math.min(5_000, 5e7 / bytes) / (args.quick ? 10 : 1))
  const cpuMs = async (): Promise<number> =>
    (await Promise.all(pair.map((child) => child.call('usage')))).reduce((sum, usage) => sum + usage.cpuMs, 0)
  const measureCalls = async (): Promise<RoundResults<'cpu'>> => {
    const before = await cpuMs()
    await pair[0]?.call('echoText', bytes, count)
    return { cpu: ((await cpuMs()) - before) / count }
  }
  return { measure: measureCalls, processes: pair }
}

/** Measures p99 latency at 70% load with four workers, one of which is five times slower than the others. */
async function measureSlowWorker(select: 'p2c' | 'random'): Promise<number[]> {
  const p99: number[] = []
  for (let i = 0; i < Math.min(3, repetitions); i++) {
    const all = await startCluster([20, 20, 20, 100], 4)
    const perSecond = 0.7 * (3 * (4 / 0.02) + 4 / 0.1)
    const run = await all[0]?.call('steady', perSecond, args.quick ? 2 : 5, { select })
    p99.push(quantile(run?.latencies ?? [], 0.99))
    await endAll(all)
  }
  return p99
}

/**
 * Kills one of four workers at 1,000 calls per second. Returns the number of failures and the highest latency in each
 * run.
 */
async function measureKill(): Promise<{ failures: number[]; slowest: number[] }> {
  const [failures, slowest]: [number[], number[]] = [[], []]
  for (let i = 0; i < Math.min(3, repetitions); i++) {
    const all = await startCluster([2, 2, 2, 2], 256)
    const [caller, victim] = all as [Child<CallsCommands>, Child<CallsCommands>]
    const running = caller.call('steady', 1_000, 4, { idempotent: true })
    await sleep(2_000)
    victim.signal('SIGKILL')
    const { latencies, failures: failed } = await running
    failures.push(Object.values(failed).reduce((sum, count) => sum + count, 0))
    slowest.push(latencies.at(-1) ?? NaN)
    await endAll(all)
  }
  return { failures, slowest }
}

interface LargeCallResult {
  ms: number
  p99: number
  max: number
  isSame: boolean
}

async function measureLargePayload(): Promise<LargeCallResult[]> {
  const all = await startCluster([0])
  const results: LargeCallResult[] = []
  for (let i = 0; i < repetitions; i++) results.push(await (all[0] as Child<CallsCommands>).call('large', 50e6, 1_000))
  await endAll(all)
  if (!results.every(({ isSame }) => isSame)) throw new Error('50 MB came back changed')
  return results
}

async function measureMemory(): Promise<number[]> {
  const results: number[] = []
  for (let i = 0; i < Math.min(3, repetitions); i++) {
    const all = await startCluster([0])
    const [caller, worker] = all as [Child<CallsCommands>, Child<CallsCommands>]
    await worker.call('hold', 20_000)
    await caller.call('found', 'hold', 1)
    results.push(await caller.call('memory', 10_000))
    await worker.call('release')
    await endAll(all)
  }
  return results
}

const metricResults: MetricResult[] = []
if (args.runsPart('speed')) {
  const columns = await runInterleaved(args, starters, { rounds: args.repetitions ?? 7, warmUps: 1 })
  const rate = { unit: '1/s', better: 'more' } as const
  metricResults.push(
    { id: 'at1', name: 'calls of 100 bytes, one at a time', ...rate, ...columns('at1') },
    { id: 'at64', name: 'calls of 100 bytes, 64 at a time', ...rate, ...columns('at64') },
    { name: 'calls of 100 bytes, 256 at a time', ...rate, ...columns('at256') },
    { name: 'one at a time, p50', unit: 'ms', ...columns('p50') },
    { name: 'one at a time, p99', unit: 'ms', ...columns('p99') },
  )
}
if (args.runsPart('sizes')) {
  // Each size gets new processes, so that it doesn't inherit the heap of another size.
  for (const [id, bytes] of Object.entries(textSizes)) {
    const textStarters: Starters<'cpu'> = {
      ours: async () => createTextContender(await startCluster([0]), bytes),
      moleculerTcp: async () => createTextContender(await startMoleculer({ tcp: await freePorts(2) }), bytes),
    }
    const columns = await runInterleaved(args, textStarters, { rounds: args.repetitions ?? 7, warmUps: 2 })
    metricResults.push({ id, name: `CPU time of a call with ${id} of text`, unit: 'ms', ...columns('cpu') })
  }
}
const shouldRun = (part: string): boolean => args.runsPart(part) && args.includesSystem('ours')
if (shouldRun('slow')) {
  metricResults.push(
    {
      name: 'p99, one of four workers five times slower, 70 % load',
      unit: 'ms',
      ours: summarize(await measureSlowWorker('p2c')),
    },
    { name: 'the same with select: random', unit: 'ms', ours: summarize(await measureSlowWorker('random')) },
  )
}
if (shouldRun('killed')) {
  const { failures, slowest } = await measureKill()
  metricResults.push(
    { name: 'failures, one of four workers killed, idempotent', unit: 'count', ours: summarize(failures) },
    { name: 'the slowest of 1,000 calls a second meanwhile', unit: 'ms', ours: summarize(slowest) },
  )
}
if (shouldRun('large')) {
  const large = await measureLargePayload()
  metricResults.push(
    { name: '50 MB there and back', unit: 'ms', ours: summarize(large.map(({ ms }) => ms)) },
    { name: 'p99 of 1,000 small calls a second meanwhile', unit: 'ms', ours: summarize(large.map(({ p99 }) => p99)) },
  )
}
if (shouldRun('memory')) {
  const name = 'memory of each of 10,000 calls in flight, caller'
  metricResults.push({ name, unit: 'bytes', ours: summarize(await measureMemory()) })
}
report('calls', metricResults, args)
process.exit()
