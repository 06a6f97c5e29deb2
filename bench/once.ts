/**
 * Measures what several processes do once: they take turns with a lock, and do the jobs of a schedule while one of them
 * is killed again and again. Beside it a lock in Redis (`SET NX PX`), with and without a disk, and a job scheduler of
 * BullMQ.
 *
 *     node --import tsx bench/once.ts [--rivals] [--quick] [--json] [--only side …]
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { OnceCommands, Tick } from './children/once.js'
import { endAll, spawnChild, type Child } from './lib/child.js'
import { readArguments, report, log } from './lib/report.js'
import { sample } from './lib/sample.js'
import { startRedis } from './lib/servers.js'
import { sleep } from './lib/time.js'

const args = readArguments()
const repetitions = args.repetitions ?? (args.quick ? 1 : 5)
const processes = 4
const roundsMs = 1_000
const scheduleMs = args.quick ? 6_000 : 30_000
const killEveryMs = 3_000

type Process = Child<OnceCommands>
interface Side {
  readonly name: string
  readonly start: (child: Process) => Promise<unknown>
  readonly crew: Process[]
  readonly rates: number[]
  readonly handovers: number[]
  readonly ticks: Tick[]
}

const sides: Side[] = []
const ends: (() => Promise<void>)[] = []
const folder = mkdtempSync(join(tmpdir(), 'bench-once-'))

async function hire({ crew, start }: Side): Promise<void> {
  const child = await spawnChild<OnceCommands>('once')
  await start(child)
  crew.push(child)
}

async function addSide(name: string, start: Side['start']): Promise<void> {
  const side: Side = { name, start, crew: [], rates: [], handovers: [], ticks: [] }
  for (let i = 0; i < processes; i++) await hire(side)
  sides.push(side)
  ends.push(() => endAll(side.crew))
}

async function takeTurns({ name, crew, rates }: Side): Promise<void> {
  const counts = await Promise.all(crew.map((child) => child.call('rounds', roundsMs)))
  rates.push(counts.reduce((sum, count) => sum + count, 0) / (roundsMs / 1_000))
  log(`${name}: ${rates.at(-1)?.toFixed(0)} locks a second`)
}

/** Kills the holder of the lock, and measures until another process has it. */
async function handOver(side: Side): Promise<void> {
  const holder = side.crew.shift()!
  await holder.call('hold')
  const taken = side.crew[0]!.call('take')
  await sleep(100)
  const killedAt = Date.now()
  holder.signal('SIGKILL')
  side.handovers.push((await taken) - killedAt)
  log(`${side.name}: the next has the lock after ${side.handovers.at(-1)} ms`)
  await hire(side)
}

/** Runs a schedule of every second, and replaces a process every few seconds. */
async function runSchedule(side: Side): Promise<void> {
  const { name, crew, ticks } = side
  await Promise.all(crew.map((child) => child.call('schedule')))
  for (let ms = 0; ms < scheduleMs; ms += killEveryMs) {
    await sleep(killEveryMs)
    const victim = crew.shift()!
    ticks.push(...(await victim.call('ticks')))
    victim.signal('SIGKILL')
    await hire(side)
  }
  for (const child of crew) ticks.push(...(await child.call('ticks')))
  log(`${name}: ${ticks.length} jobs, ${missing(ticks)} missing, ${twice(ticks)} twice`)
}

const timesOf = (ticks: readonly Tick[]): number[] => [...new Set(ticks.map(({ due }) => Math.round(due / 1_000)))]
const twice = (ticks: readonly Tick[]): number => ticks.length - timesOf(ticks).length
function missing(ticks: readonly Tick[]): number {
  const times = timesOf(ticks)
  return Math.max(...times) - Math.min(...times) + 1 - times.length
}

if (args.wants('ours')) {
  const seeds: string[] = []
  const url = `file://${join(folder, 'queue')}`
  await addSide('ours', async (child) => seeds.push(await child.call('ours', url, seeds)))
}
if (args.wants('bullmq')) {
  const redis = await startRedis()
  ends.push(() => redis.end())
  await addSide('Redis', (child) => child.call('redis', redis.port))
  const onDisk = await startRedis({ fsync: 'always' })
  ends.push(() => onDisk.end())
  await addSide('Redis on disk', (child) => child.call('redis', onDisk.port))
}
for (let i = 0; i < repetitions; i++) for (const side of sides) await takeTurns(side)
// Redis on disk is there for the rate only
const [onDisk] = args.wants('bullmq') ? sides.splice(-1) : []
for (let i = 0; i < Math.min(2, repetitions); i++) for (const side of sides) await handOver(side)
for (const side of sides) await runSchedule(side)
for (const end of ends.toReversed()) await end()
rmSync(folder, { recursive: true, force: true })

const [ours, theirs] = ['ours', 'Redis'].map((name) => sides.find((side) => side.name === name))
const lateness = (side: Side | undefined) => sample(side?.ticks.map(({ due, at }) => at - due) ?? [])
const count = (side: Side | undefined, of: typeof twice) => side && sample([of(side.ticks)])
report(
  'once',
  [
    {
      name: `a lock taken and released, ${processes} processes`,
      unit: '1/s',
      better: 'more',
      ours: sample(ours?.rates ?? []),
      rivals: { redis: sample(theirs?.rates ?? []), redisOnDisk: sample(onDisk?.rates ?? []) },
      note: 'ours in a folder, on disk before it counts; Redis: SET NX PX, tried again every 2 ms',
      reason: 'requests take turns, and each request and each release waits for the disk. Redis writes nothing to disk',
    },
    {
      name: 'by Redis on disk',
      unit: 'times',
      better: 'more',
      target: { atLeast: 1 },
      ours: sample(onDisk?.rates.flatMap((rate, i) => (ours?.rates[i] ?? NaN) / rate || []) ?? []),
      reason: 'LMDB syncs twice for a commit, and each process commits by itself; see bench/PROFILES.md',
    },
    {
      name: 'SIGKILL of the holder until the next has the lock',
      unit: 'ms',
      target: { atMost: 1_000 },
      ours: sample(ours?.handovers ?? []),
      rivals: { redis: sample(theirs?.handovers ?? []) },
      note: 'a lock in Redis ends with its lease of 10 s',
    },
    {
      name: 'a schedule of every second: times without a job',
      unit: 'count',
      target: { atMost: 0 },
      ours: count(ours, missing),
      rivals: { bullmq: count(theirs, missing) },
      note: `for ${scheduleMs / 1_000} s, while a process was killed and replaced every ${killEveryMs / 1_000} s`,
    },
    {
      name: 'times with two jobs',
      unit: 'count',
      target: { atMost: 0 },
      ours: count(ours, twice),
      rivals: { bullmq: count(theirs, twice) },
    },
    {
      name: 'the time of the schedule until the job begins',
      unit: 'ms',
      ours: lateness(ours),
      rivals: { bullmq: lateness(theirs) },
    },
  ],
  args,
)
process.exit()
