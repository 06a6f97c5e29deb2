/**
 * Measures durable 100-byte jobs between two processes. The client either waits for each job's outcome, 64 at a time,
 * or only enqueues jobs. This library uses an embedded queue, which syncs every commit to disk, or JetStream. BullMQ's
 * Redis has persistence turned off.
 *
 * ```
 * node --import tsx bench/queue.ts [--rivals] [folder jetstream]
 * ```
 */
import type { QueueCommands } from './children/queue.js'
import { spawnChildren, type Child } from './lib/child.js'
import { createTempDir } from './lib/directories.js'
import { runInterleaved, type Contender, type RoundResults } from './lib/interleave.js'
import { freePorts } from './lib/peers.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { startServer, startRedis, type Server } from './lib/servers.js'
import { now, sleep, until } from './lib/time.js'
import { readProcessUsage } from './lib/usage.js'

const args = readArguments(['folder', 'jetstream'])
const rounds = args.repetitions ?? 7
const awaitedJobsDurationMs = args.quick ? 300 : 1_000
const jobCount = args.quick ? 1_000 : 8_000
const inflight = 64

type Process = Child<QueueCommands>
type Metric = 'awaited' | 'cpu' | 'unawaited'

async function measure(client: Process, worker: Process): Promise<RoundResults<Metric>> {
  const cpuMs = (): number => readProcessUsage(client.pid).cpuMs + readProcessUsage(worker.pid).cpuMs
  const [cpuBefore, doneBefore] = [cpuMs(), await worker.call('done')]
  const { perSecond, failures } = await client.call('awaited', inflight, awaitedJobsDurationMs)
  if (Object.keys(failures).length > 0) throw new Error(`jobs failed: ${JSON.stringify(failures)}`)
  const cpu = ((cpuMs() - cpuBefore) * 1_000) / ((await worker.call('done')) - doneBefore)
  await sleep(200)
  const [before, startedAt] = [await worker.call('done'), now()]
  await client.call('store', jobCount, inflight)
  await until('all are done', async () => (await worker.call('done')) >= before + jobCount, 120_000, 5)
  return { awaited: perSecond, cpu, unawaited: (jobCount * 1_000) / (now() - startedAt) }
}

const spawnPair = async () => (await spawnChildren<QueueCommands>(2, 'queue')) as [Process, Process]

async function ours(url: string, ...servers: Server[]): Promise<Contender<Metric>> {
  const [client, worker] = await spawnPair()
  await client.call('ours', url, [await worker.call('ours', url, [], true)], false)
  return { measure: () => measure(client, worker), processes: [client, worker, ...servers] }
}

async function onJetStream(): Promise<Contender<Metric>> {
  const [port = 0] = await freePorts(1)
  const nats = await startServer('nats-server', port, (data) => [
    '-a',
    '127.0.0.1',
    '-p',
    `${port}`,
    '-js',
    '-sd',
    data,
  ])
  return ours(`nats://127.0.0.1:${port}`, nats)
}

async function bullmq(): Promise<Contender<Metric>> {
  const [redis, [client, worker]] = [await startRedis(), await spawnPair()]
  await worker.call('bullmq', redis.port, true)
  await client.call('bullmq', redis.port, false)
  return { measure: () => measure(client, worker), processes: [client, worker, redis] }
}

const results: MetricResult[] = []
for (const [part, where, startOurs] of [
  ['folder', 'in a folder', () => ours(`file://${createTempDir()}/queue`)],
  ['jetstream', 'on JetStream', onJetStream],
] as const) {
  if (!args.runsPart(part)) continue
  const columns = await runInterleaved(args, { ours: startOurs, bullmq }, { rounds, warmUps: 1 })
  results.push(
    { id: part, name: `jobs ${where}, each waited for`, unit: '1/s', better: 'more', ...columns('awaited') },
    { name: `CPU of client and worker for each, ${where}`, unit: 'µs', ...columns('cpu') },
    { name: `jobs ${where}, not waited for`, unit: '1/s', better: 'more', ...columns('unawaited') },
  )
}

report('queue', results, args)
process.exit()
