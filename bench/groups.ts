/**
 * Measures job groups, each of which may run five jobs at a time. Every queue is filled through its public API.
 *
 * - `wait`: a quiet group's latency while a busy group has a backlog, compared with pg-boss.
 * - `full`: the throughput of other groups behind a full group's backlog, compared with pg-boss, and the cost per job,
 *   compared with a small backlog.
 * - `many`: the cost per job if the backlog consists of small groups.
 * - `full-directory`, `many-directory`: the same costs in a directory instead of PostgreSQL.
 *
 * ```
 * node --import tsx bench/groups.ts [--rivals] [--backlog 1000000] [wait full many full-directory many-directory]
 * ```
 */
import type { GroupsCommands } from './children/groups.js'
import { spawnChild, type Child } from './lib/child.js'
import { DatabaseUsage } from './lib/database-usage.js'
import { createTempDir } from './lib/directories.js'
import { runInterleaved, type Contender, type GetMetricStats } from './lib/interleave.js'
import { queryOne, startPostgres, type PostgresServer } from './lib/postgres-server.js'
import { log, readArguments, report, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { now, sleep, until } from './lib/time.js'

const args = readArguments(['wait', 'full', 'many', 'full-directory', 'many-directory'])
const rounds = args.repetitions ?? 5
const backlog = args.backlog ?? (args.quick ? 5_000 : 1_000_000)
const smallBacklog = args.quick ? 1_000 : 10_000
/** The jobs that a worker runs to warm up, and then again for the measurement. */
const jobsPerRun = args.quick ? 300 : 4_000
/** A worker starts more jobs while it stops, so without spares the warm-up would leave too few to measure. */
const spareJobs = 1_500
const maxRunMs = 5_000
/** How many groups have jobs behind the full one. */
const otherGroups = 100
const smallGroupSize = 10
const busyJobMs = 100

type System = Parameters<GroupsCommands['open']>[0]
type Process = Child<GroupsCommands>
/** Whether the backlog belongs to one group that is at its limit, or to many small groups. */
type Shape = 'full' | 'many'
type Metric = 'rate' | 'cpu' | 'reads' | 'rows' | 'buffers'

let server: PostgresServer | undefined

/** A new, empty queue location. Only PostgreSQL has `usage`. */
interface Location {
  readonly url: string
  readonly usage?: DatabaseUsage
}

async function createDatabase(): Promise<Location> {
  server ??= await startPostgres()
  const url = await server.createDatabase()
  return { url, usage: new DatabaseUsage(server, url) }
}

const createDirectory = async (): Promise<Location> => ({ url: `file:${createTempDir()}` })

async function startProcess(system: System, url: string): Promise<Process> {
  const child = await spawnChild<GroupsCommands>('groups')
  await child.call('open', system, url)
  return child
}

async function withProcess<T>(system: System, url: string, act: (child: Process) => Promise<T>): Promise<T> {
  const child = await startProcess(system, url)
  try {
    const result = await act(child)
    await child.call('close')
    return result
  } finally {
    await child.end()
  }
}

async function fill(system: System, { url, usage }: Location, prefix: string, groups: number, count: number) {
  const startedAt = now()
  await withProcess(system, url, async (producer) => {
    // Use several commands, because each one has a timeout.
    const step = 100_000
    for (let from = 0; from < count; from += step) {
      await producer.call('fill', prefix, groups, from, Math.min(count, from + step))
    }
  })
  // Otherwise, the server would do this in the background during the measurement.
  if (usage !== undefined) for (const statement of ['VACUUM ANALYZE', 'CHECKPOINT']) await queryOne(url, statement)
  log(`${system}: enqueued ${count} jobs in ${Math.round((now() - startedAt) / 1_000)} s`)
}

async function startBusyGroup(system: System): Promise<Contender<'wait'>> {
  const location = await createDatabase()
  await fill(system, location, 'busy', 1, smallBacklog)
  const [worker, producer] = [await startProcess(system, location.url), await startProcess(system, location.url)]
  return {
    processes: [worker, producer],
    async measure(round) {
      const isWarmUp = round === 0
      await worker.call('startWorker', busyJobMs)
      await sleep(3 * busyJobMs)
      for (let sent = 1; sent <= (args.quick ? 3 : isWarmUp ? 300 : 25); sent++) {
        await producer.call('addQuiet')
        // Polling immediately would take CPU time from the worker. The pause varies, so that it can't stay in step with
        // the busy group's jobs.
        if (!isWarmUp) await sleep(30 + ((sent * 37) % busyJobMs))
        await until('the quiet job has started', async () => (await worker.call('waits')).length >= sent, 60_000, 5)
      }
      await worker.call('stopWorker')
      return { wait: summarize(await worker.call('waits'))?.median ?? NaN }
    },
  }
}

async function startBacklog(
  system: System,
  location: Location,
  shape: Shape,
  size: number,
): Promise<Contender<Metric>> {
  const { url, usage } = location
  const groups = shape === 'full' ? 1 : Math.ceil(size / smallGroupSize)
  await fill(system, location, shape, groups, size)
  // This process has no free slots, so it keeps the group at its limit without claiming anything else.
  const holder = shape === 'full' ? await startProcess(system, url) : undefined
  await holder?.call('occupy')
  // The jobs to enqueue before a round. Later rounds replace those that have run, which keeps the backlog constant.
  let [next, missing] = [size, 2 * jobsPerRun + spareJobs]
  return {
    processes: holder === undefined ? [] : [holder],
    async measure() {
      const idle = (await usage?.connections()) ?? []
      const [prefix, count] = shape === 'full' ? ['other', otherGroups] : [shape, groups]
      await withProcess(system, url, (producer) => producer.call('fill', prefix, count, next, (next += missing)))
      // With outdated statistics, pg-boss can get a query plan that reads the whole backlog.
      if (usage !== undefined) await queryOne(url, 'ANALYZE')
      const before = await usage?.counts(idle)
      const { cpuMs, jobs, rate, reads } = await withProcess(system, url, async (worker) => {
        const warmUp = await worker.call('run', jobsPerRun, maxRunMs)
        const serverMsBefore = (await usage?.cpuMs(idle)) ?? 0
        const run = await worker.call('run', jobsPerRun, maxRunMs)
        missing = warmUp.jobs + run.jobs
        return { ...run, cpuMs: run.cpuMs + ((await usage?.cpuMs(idle)) ?? 0) - serverMsBefore }
      })
      if (jobs === 0) throw new Error(`no job started within ${maxRunMs} ms`)
      const after = await usage?.counts(idle)
      const counts =
        before && after
          ? { rows: (after.rows - before.rows) / missing, buffers: (after.buffers - before.buffers) / missing }
          : { reads: reads / jobs }
      return { rate, cpu: (cpuMs * 1_000) / jobs, ...counts }
    },
  }
}

/** Selects this library's results, and those of one other system. */
function select<M extends string>(stats: GetMetricStats<M>, metric: M, rival: 'pgBossGroups' | 'smallBacklog') {
  const { ours, rivals, gaveUp } = stats(metric)
  return { ours, rivals: { [rival]: rivals?.[rival] }, gaveUp: { [rival]: gaveUp?.[rival] } }
}

const results: MetricResult[] = []

if (args.runsPart('wait')) {
  const starters = { ours: () => startBusyGroup('ours'), pgBossGroups: () => startBusyGroup('pgBossGroups') }
  const stats = await runInterleaved(args, starters, { rounds, warmUps: 1 })
  results.push({ id: 'wait', name: 'latency of a quiet group', unit: 'ms', ...stats('wait') })
}

for (const [part, shape, createLocation] of [
  ['full', 'full', createDatabase],
  ['many', 'many', createDatabase],
  ['full-directory', 'full', createDirectory],
  ['many-directory', 'many', createDirectory],
] as const) {
  if (!args.runsPart(part)) continue
  const starter = (system: System, size: number) => async () =>
    startBacklog(system, await createLocation(), shape, size)
  const stats = await runInterleaved<Metric>(
    args,
    {
      ours: starter('ours', backlog),
      smallBacklog: starter('ours', smallBacklog),
      ...(part === 'full' && { pgBossGroups: starter('pgBossGroups', backlog) }),
    },
    { rounds },
  )
  const describe = (what: string): string => `${part}, ${backlog.toLocaleString('en')} jobs: ${what}`
  if (part === 'full') {
    const rates = select(stats, 'rate', 'pgBossGroups')
    results.push({ id: 'rate', name: describe('throughput of other groups'), unit: '1/s', better: 'more', ...rates })
  }
  for (const [id, what, unit] of [
    ['rows', 'rows read per job', 'rows'],
    ['buffers', 'buffers per job', 'buffers'],
    ['reads', 'table reads per job', 'reads'],
    ['cpu', 'CPU time per job', 'µs'],
  ] as const) {
    results.push({ id, name: describe(what), unit, ...select(stats, id, 'smallBacklog') })
  }
}

await server?.end()
report('groups', results, args)
process.exit()
