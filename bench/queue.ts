/**
 * Measures durable jobs of 100 bytes between two processes, for this library and BullMQ. The client waits for the
 * outcome of each job, 64 at a time, or only stores jobs. Ours runs with the embedded queue, which syncs each commit to
 * disk, and with JetStream if its server is installed. Release 1.1.0 runs in turns with both.
 *
 *     node --import tsx bench/queue.ts [--rivals] [--quick] [--json] [--only side …]
 */
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { FloorQueueCommands } from './children/floor-queue.js'
import type { QueueCommands } from './children/queue.js'
import { endAll, spawnChild, spawnChildren, type Child } from './lib/child.js'
import { freePorts } from './lib/peers.js'
import { entryOf, releaseFolder } from './lib/release.js'
import { readArguments, report, log, type Figure } from './lib/report.js'
import { sample } from './lib/sample.js'
import { start, startRedis } from './lib/servers.js'
import { sleep, until } from './lib/time.js'
import { usageOf } from './lib/usage.js'

const args = readArguments()
const repetitions = args.repetitions ?? (args.quick ? 2 : 15)
const awaitedMs = 1_000
const jobs = args.quick ? 4_000 : 8_000
const inflight = 64

interface Speed {
  awaited: number[]
  unawaited: number[]
  cpu: number[]
}
interface Side {
  name: string
  speed: Speed
  client: Child<QueueCommands>
  worker: Child<QueueCommands>
}

const sides: Side[] = []
const ends: (() => Promise<void>)[] = []
const folder = mkdtempSync(join(tmpdir(), 'bench-queue-'))

async function addSide(name: string, prepare: (pair: Child<QueueCommands>[]) => Promise<void>): Promise<void> {
  const pair = await spawnChildren<QueueCommands>(2, 'queue')
  await prepare(pair)
  const [client, worker] = pair as [Child<QueueCommands>, Child<QueueCommands>]
  sides.push({ name, speed: { awaited: [], unawaited: [], cpu: [] }, client, worker })
  ends.push(() => endAll(pair))
}

async function addOurs(name: string, url: string, entries: string[] = []): Promise<void> {
  await addSide(name, async ([client, worker]) => {
    const first = await worker?.call('ours', url, [], true, entries)
    await client?.call('ours', url, [first as string], false, entries)
  })
}

async function measure({ name, speed, client, worker }: Side): Promise<void> {
  const cpuMs = (): number => usageOf(client.pid).cpuMs + usageOf(worker.pid).cpuMs
  const [cpuBefore, doneBefore] = [cpuMs(), await worker.call('done')]
  const { perSecond } = await client.call('awaited', inflight, awaitedMs)
  speed.cpu.push(((cpuMs() - cpuBefore) * 1_000) / ((await worker.call('done')) - doneBefore))
  await sleep(200)
  const before = await worker.call('done')
  const begun = performance.now()
  await client.call('store', jobs, inflight)
  await until('all are done', async () => (await worker.call('done')) >= before + jobs, 120_000, 5)
  const unawaited = jobs / ((performance.now() - begun) / 1_000)
  speed.awaited.push(perSecond)
  speed.unawaited.push(unawaited)
  log(`${name}: ${Math.round(perSecond)}/s awaited, ${Math.round(unawaited)}/s not`)
}

const has = (program: string): boolean => spawnSync('sh', ['-c', `command -v ${program}`]).status === 0

async function startNats(): Promise<string> {
  const [port = 0] = await freePorts(1)
  const nats = await start('nats-server', port, (data) => ['-a', '127.0.0.1', '-p', `${port}`, '-js', '-sd', data])
  ends.push(() => nats.end())
  return `nats://127.0.0.1:${port}`
}

if (args.wants('ours')) {
  const release = releaseFolder('1.1.0')
  const released = [entryOf(release, '.'), entryOf(release, './work')]
  await addOurs('embedded', `file://${join(folder, 'queue')}`)
  await addOurs('embedded 1.1.0', `file://${join(folder, 'released')}`, released)
  if (has('nats-server')) {
    await addOurs('JetStream', await startNats())
    await addOurs('JetStream 1.1.0', await startNats(), released)
  } else {
    log('JetStream is left out: there is no nats-server here')
  }
}
if (args.wants('bullmq')) {
  const redis = await startRedis()
  ends.push(() => redis.end())
  await addSide('BullMQ', async ([client, worker]) => {
    await worker?.call('bullmq', redis.port, true)
    await client?.call('bullmq', redis.port, false)
  })
}

const plain = args.wants('floor') ? await spawnChild<FloorQueueCommands>('floor-queue') : undefined
const floor: number[] = []

async function measureAll(): Promise<void> {
  if (plain !== undefined) floor.push(await plain.call('commit', join(folder, 'floor'), jobs, inflight))
  for (const side of sides) await measure(side)
  // no side always follows the floor, whose writes keep the disk busy
  sides.push(...sides.splice(0, 1))
}

// the first round warms up; the sides take turns, so that other load affects them alike
await measureAll()
floor.length = 0
for (const { speed } of sides) speed.awaited.length = speed.unawaited.length = speed.cpu.length = 0
for (let i = 0; i < repetitions; i++) await measureAll()
await plain?.end()
for (const end of ends.toReversed()) await end()
rmSync(folder, { recursive: true, force: true })

const of = (name: string): Speed | undefined => sides.find((side) => side.name === name)?.speed
const ratio = (a: number[] = [], b: number[] = []): number[] => a.flatMap((value, i) => value / (b[i] ?? NaN) || [])
const [embedded, jetstream, bullmq] = [of('embedded'), of('JetStream'), of('BullMQ')]

/** The rates of an engine beside those of the release. */
function byRelease(side: string, reason?: string): Figure[] {
  return (['awaited', 'unawaited'] as const).map((way) => ({
    name: `${side} by 1.1.0, ${way === 'awaited' ? 'each' : 'not'} waited for`,
    unit: 'times',
    better: 'more',
    target: { atLeast: 1 },
    ours: sample(ratio(of(side)?.[way], of(`${side} 1.1.0`)?.[way])),
    ...(reason !== undefined && { reason }),
  }))
}

report(
  'queue',
  [
    {
      name: 'durable jobs, each waited for',
      unit: '1/s',
      better: 'more',
      floor: sample(floor),
      ours: sample(embedded?.awaited ?? []),
      rivals: { bullmq: sample(bullmq?.awaited ?? []) },
      note:
        '64 at a time, another process does them; ours embedded, on disk before it counts; BullMQ on a Redis that ' +
        'writes nothing to disk; floor: three commits for each 64 jobs with plain LMDB, in one process',
    },
    {
      name: 'by plain LMDB commits',
      unit: 'times',
      better: 'more',
      target: { atLeast: 0.6 },
      ours: sample(ratio(embedded?.awaited, floor)),
      reason: 'caller and worker take turns, so their CPU time adds to that of the commits; see bench/PROFILES.md',
    },
    {
      name: 'CPU of caller and worker for each',
      unit: 'µs',
      ours: sample(embedded?.cpu ?? []),
      rivals: { bullmq: sample(bullmq?.cpu ?? []) },
      note: 'without that of Redis',
    },
    {
      name: 'by BullMQ',
      unit: 'times',
      better: 'more',
      target: { atLeast: 2 },
      ours: sample(ratio(embedded?.awaited, bullmq?.awaited)),
    },
    {
      name: 'durable jobs, not waited for',
      unit: '1/s',
      better: 'more',
      target: { atLeast: 38_200 },
      floor: sample(floor),
      ours: sample(embedded?.unawaited ?? []),
      rivals: { bullmq: sample(bullmq?.unawaited ?? []) },
      note: 'from the first stored to the last done',
      reason:
        'each job is on disk when it is stored, taken and finished. The floor has the rate of these commits alone',
    },
    {
      name: 'by BullMQ, not waited for',
      unit: 'times',
      better: 'more',
      target: { atLeast: 2 },
      ours: sample(ratio(embedded?.unawaited, bullmq?.unawaited)),
    },
    {
      name: 'on JetStream, each waited for',
      unit: '1/s',
      better: 'more',
      ours: sample(jetstream?.awaited ?? []),
      rivals: { bullmq: sample(bullmq?.awaited ?? []) },
    },
    {
      name: 'JetStream by BullMQ',
      unit: 'times',
      better: 'more',
      target: { atLeast: 1 },
      ours: sample(ratio(jetstream?.awaited, bullmq?.awaited)),
    },
    {
      name: 'on JetStream, not waited for',
      unit: '1/s',
      better: 'more',
      ours: sample(jetstream?.unawaited ?? []),
      rivals: { bullmq: sample(bullmq?.unawaited ?? []) },
    },
    {
      name: 'JetStream by BullMQ, not waited for',
      unit: 'times',
      better: 'more',
      target: { atLeast: 1 },
      ours: sample(ratio(jetstream?.unawaited, bullmq?.unawaited)),
    },
    ...byRelease('embedded'),
    ...byRelease(
      'JetStream',
      'the server stores each outcome only if the job has none, so that a cancellation holds. ' +
        'That takes it 5 to 8 % more CPU time for a job; our processes need no more than before',
    ),
  ],
  args,
)
process.exit()
