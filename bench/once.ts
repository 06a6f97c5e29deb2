/**
 * Measures locks and schedules across four processes. They contend for a lock, take it over from a killed holder, and
 * run a schedule's jobs while processes are repeatedly killed. This library uses an embedded queue. The alternatives
 * are a Redis lock (`SET NX PX`), with and without persistence, and BullMQ's job scheduler.
 *
 * ```
 * node --import tsx bench/once.ts [--rivals] [locks handover schedule]
 * ```
 */
import type { OnceCommands, ScheduledRun } from './children/once.js'
import { endAll, spawnChild, type Child } from './lib/child.js'
import { createTempDir } from './lib/directories.js'
import { runInterleaved, type Contender, type RoundResults } from './lib/interleave.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { startRedis, type Fsync, type Server } from './lib/servers.js'
import { now, sleep } from './lib/time.js'

const args = readArguments(['locks', 'handover', 'schedule'])
const groupSize = 4
const roundDurationMs = 1_000
const durationMs = args.quick ? 6_000 : 30_000
const killIntervalMs = 3_000

type Process = Child<OnceCommands>
interface ProcessGroup {
  readonly members: Process[]
  addProcess(): Promise<void>
}
type Measure<Metric extends string> = (group: ProcessGroup) => Promise<RoundResults<Metric>>

async function startGroup<Metric extends string>(
  start: (child: Process) => Promise<unknown>,
  measure: Measure<Metric>,
  ...servers: Server[]
): Promise<Contender<Metric>> {
  const members: Process[] = []
  const addProcess = async (): Promise<void> => {
    const child = await spawnChild<OnceCommands>('once')
    await start(child)
    members.push(child)
  }
  for (let i = 0; i < groupSize; i++) await addProcess()
  const end = (): Promise<void> => endAll(members).then(() => endAll(servers))
  return { measure: () => measure({ members, addProcess }), processes: [{ end }] }
}

function ours<Metric extends string>(measure: Measure<Metric>) {
  const seeds: string[] = []
  const url = `file://${createTempDir()}/queue`
  return () => startGroup(async (child) => seeds.push(await child.call('ours', url, seeds)), measure)
}

function onRedis<Metric extends string>(measure: Measure<Metric>, fsync: Fsync = 'never') {
  return async () => {
    const redis = await startRedis({ fsync })
    return startGroup((child) => child.call('redis', redis.port), measure, redis)
  }
}

async function measureLockThroughput({ members }: ProcessGroup): Promise<RoundResults<'rate'>> {
  const startedAt = now()
  const counts = await Promise.all(members.map((child) => child.call('rounds', roundDurationMs)))
  return { rate: counts.reduce((sum, count) => sum + count, 0) / ((now() - startedAt) / 1_000) }
}

/** Kills the lock's holder, and measures the time until another process acquires it. */
async function measureLockHandoff({ members, addProcess }: ProcessGroup): Promise<RoundResults<'ms'>> {
  const holder = members.shift()!
  await holder.call('hold')
  const taken = members[0]!.call('take')
  await sleep(100)
  const killedAt = Date.now()
  holder.signal('SIGKILL')
  const ms = (await taken) - killedAt
  await addProcess()
  return { ms }
}

/** Runs a schedule that fires every second, while replacing a process every few seconds. */
async function runSchedule({ members, addProcess }: ProcessGroup): Promise<RoundResults<'missing' | 'twice' | 'late'>> {
  const ticks: ScheduledRun[] = []
  await Promise.all(members.map((child) => child.call('schedule')))
  for (let ms = 0; ms < durationMs; ms += killIntervalMs) {
    await sleep(killIntervalMs)
    const victim = members.shift()!
    ticks.push(...(await victim.call('ticks')))
    victim.signal('SIGKILL')
    await addProcess()
  }
  for (const child of members) ticks.push(...(await child.call('ticks')))
  const seconds = [...new Set(ticks.map(({ due }) => Math.round(due / 1_000)))]
  return {
    missing: Math.max(...seconds) - Math.min(...seconds) + 1 - seconds.length,
    twice: ticks.length - seconds.length,
    late: ticks.map(({ due, at }) => at - due),
  }
}

const results: MetricResult[] = []
if (args.runsPart('locks')) {
  const starters = {
    ours: ours(measureLockThroughput),
    redis: onRedis(measureLockThroughput),
    redisOnDisk: onRedis(measureLockThroughput, 'always'),
  }
  const columns = await runInterleaved(args, starters, { rounds: args.repetitions ?? 9, warmUps: 1 })
  results.push({ id: 'locks', name: 'a lock taken and released', unit: '1/s', better: 'more', ...columns('rate') })
}
if (args.runsPart('handover')) {
  const starters = { ours: ours(measureLockHandoff), redis: onRedis(measureLockHandoff) }
  const columns = await runInterleaved(args, starters, { rounds: args.repetitions ?? 2 })
  const note = 'a lock in Redis ends with its lease of 10 s'
  results.push({ name: 'SIGKILL of the holder until the next has the lock', unit: 'ms', ...columns('ms'), note })
}
if (args.runsPart('schedule')) {
  const columns = await runInterleaved(args, { ours: ours(runSchedule), bullmq: onRedis(runSchedule) }, { rounds: 1 })
  const note = `for ${durationMs / 1_000} s, while a process was killed and replaced every ${killIntervalMs / 1_000} s`
  results.push(
    { name: 'a schedule of every second: times without a job', unit: 'count', ...columns('missing'), note },
    { name: 'times with two jobs', unit: 'count', ...columns('twice') },
    { name: 'the time of the schedule until the job begins', unit: 'ms', ...columns('late') },
  )
}
report('once', results, args)
process.exit()
