/**
 * Measures 100-byte jobs on PostgreSQL with this library, BullMQ, pg-boss and Graphile Worker. Each has its own
 * database on one private server, which syncs every commit to disk. One process enqueues jobs, and another runs them.
 *
 * ```
 * node --import tsx bench/postgres.ts [--rivals] [rates delay idle recovery]
 * ```
 */
import type { PostgresCommands } from './children/postgres.js'
import { endAll, spawnChild, type Child } from './lib/child.js'
import { queryOne, startPostgres } from './lib/postgres-server.js'
import { readArguments, report, log, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { now, sleep, until } from './lib/time.js'

const args = readArguments(['rates', 'delay', 'idle', 'recovery'])
const repetitions = args.repetitions ?? 5
const inflight = 128
const batchSize = 500
/** The target duration of a round. Each system's job count is derived from its throughput in the previous round. */
const roundDurationMs = args.quick ? 300 : 1_500
const idleDurationMs = args.quick ? 2_000 : 10_000
/**
 * How long to wait before measuring an idle worker, because node-postgres pools close connections after ten idle
 * seconds.
 */
const cooldownMs = args.quick ? 0 : 11_000
const recoveryTimeoutMs = args.quick ? 3_000 : 70_000

const names = (['ours', 'bullmqPostgres', 'pgBoss', 'graphile'] as const).filter((name) => args.includesSystem(name))
type Name = (typeof names)[number]
type Process = Child<PostgresCommands>
type Metric = 'single' | 'batched' | 'statements' | 'delay' | 'idle' | 'connections' | 'recovery' | 'lock'

const server = await startPostgres()

const results = new Map<string, number[]>()
const valuesOf = (name: Name, quantity: Metric): number[] => results.get(`${name} ${quantity}`) ?? []

function note(name: Name, quantity: Metric, value: number): void {
  results.set(`${name} ${quantity}`, [...valuesOf(name, quantity), value])
  log(`${name}: ${quantity} ${Number(value.toPrecision(3))}`)
}

async function startProcess(name: Name, url: string, isWorker: boolean, fastRecovery = false): Promise<Process> {
  const child = await spawnChild<PostgresCommands>('postgres')
  await child.call('open', name, url, isWorker, fastRecovery)
  return child
}

/**
 * Runs a count query about the database at `url`. It connects to another database, so that the query itself isn't
 * counted.
 */
async function queryCount(url: string, query: string): Promise<number> {
  const row = await queryOne(server.url, query, [new URL(url).pathname.slice(1)])
  return Number(row?.['count'])
}

const countStatements = (url: string): Promise<number> =>
  queryCount(
    url,
    'SELECT sum(calls) AS count FROM pg_stat_statements JOIN pg_database d ON d.oid = dbid AND datname = $1',
  )

const countConnections = (url: string): Promise<number> =>
  queryCount(url, `SELECT count(*) FROM pg_stat_activity WHERE datname = $1 AND backend_type = 'client backend'`)

interface SystemUnderTest {
  readonly name: Name
  readonly url: string
  readonly producer: Process
  readonly worker: Process
  readonly jobs: { single: number; batched: number }
}

async function measureRate(
  { name, url, producer, worker, jobs }: SystemUnderTest,
  mode: 'single' | 'batched',
): Promise<void> {
  const count = jobs[mode]
  // Warm up first, because the pools closed their connections while the other systems were being measured.
  const warm = (await worker.call('done')) + inflight
  await producer.call('store', inflight, inflight)
  await until(`${name} is warm`, async () => (await worker.call('done')) >= warm, 120_000)
  await sleep(100)
  const [before, statements] = [await worker.call('done'), await countStatements(url)]
  const startedAt = now()
  await (mode === 'single' ? producer.call('store', count, inflight) : producer.call('storeBatches', count, batchSize))
  await until(`${name} has done all`, async () => (await worker.call('done')) >= before + count, 120_000)
  const perMs = count / ((await worker.call('last')).at - startedAt)
  jobs[mode] = Math.max(batchSize, Math.round(perMs * roundDurationMs))
  note(name, mode, perMs * 1_000)
  // Wait for the outcomes of the last jobs to be stored.
  await sleep(200)
  if (mode === 'single') note(name, 'statements', ((await countStatements(url)) - statements) / count)
}

/** Runs jobs one at a time, so that V8 compiles their code and PostgreSQL caches their query plans. */
async function warmUpSingleJobs({ name, producer, worker }: SystemUnderTest): Promise<void> {
  const count = args.quick ? 20 : 500
  await producer.call('store', count, 1)
  await until(`${name} is warm`, async () => (await worker.call('done')) >= count, 120_000)
}

async function measureJobLatency({ name, producer, worker }: SystemUnderTest): Promise<void> {
  const delays: number[] = []
  for (let i = 0; i < (args.quick ? 3 : 15); i++) {
    const before = await worker.call('done')
    await producer.call('store', 1, 1)
    // Wait before polling, because a poll would take CPU time from the worker while it fetches the job.
    await sleep(30)
    await until(`${name} has begun the job`, async () => (await worker.call('done')) > before, 60_000)
    delays.push((await worker.call('last')).delayMs)
  }
  note(name, 'delay', summarize(delays)?.median ?? NaN)
}

async function measureIdle({ name, url, producer, worker }: SystemUnderTest): Promise<void> {
  await producer.end()
  await sleep(cooldownMs)
  const [before, startedAt] = [await countStatements(url), now()]
  await sleep(idleDurationMs)
  note(name, 'idle', (((await countStatements(url)) - before) * 1_000) / (now() - startedAt))
  note(name, 'connections', await countConnections(url))
  await worker.end()
}

/**
 * Starts two workers: one that is running a job, and an idle one. Returns a function that kills the busy worker, and
 * measures how long it takes until the idle worker restarts the job.
 */
async function prepareRecovery(name: Name): Promise<() => Promise<void>> {
  const url = await server.createDatabase()
  const [producer, victim] = [await startProcess(name, url, false, true), await startProcess(name, url, true, true)]
  await producer.call('storeEndless')
  await until(`${name} has begun the job`, async () => (await victim.call('done')) > 0, 60_000)
  const successor = await startProcess(name, url, true, true)
  return async () => {
    await sleep(1_000)
    const killedAt = now()
    victim.signal('SIGKILL')
    while ((await successor.call('done')) === 0 && now() - killedAt < recoveryTimeoutMs) await sleep(100)
    if ((await successor.call('done')) > 0) note(name, 'recovery', (await successor.call('last')).at - killedAt)
    await endAll([producer, successor])
  }
}

async function measureLock(): Promise<void> {
  const url = await server.createDatabase()
  const [holder, successor] = [await startProcess('ours', url, false), await startProcess('ours', url, false)]
  await holder.call('hold')
  const taken = successor.call('hold')
  await sleep(1_000)
  holder.signal('SIGKILL')
  await holder.end()
  const lease = await queryOne(
    url,
    'SELECT expires FROM telepathine.processes p, telepathine.locks WHERE process = p.id AND token > 0',
  )
  note('ours', 'lock', (await taken) - Number(lease?.['expires']))
  await successor.end()
}

const systems: SystemUnderTest[] = []
for (const name of names) {
  const url = await server.createDatabase()
  const [worker, producer] = [await startProcess(name, url, true), await startProcess(name, url, false)]
  systems.push({ name, url, worker, producer, jobs: { single: batchSize, batched: batchSize } })
}
if (args.runsPart('delay')) for (const system of systems) await warmUpSingleJobs(system)
// The first round is a warm-up. The systems are interleaved, and each round starts with a different one.
for (let round = 0; round <= repetitions; round++) {
  for (const system of systems) {
    if (args.runsPart('rates')) for (const mode of ['single', 'batched'] as const) await measureRate(system, mode)
    if (args.runsPart('delay')) await measureJobLatency(system)
  }
  systems.push(...systems.splice(0, 1))
  if (round === 0) results.clear()
}
if (args.runsPart('idle')) await Promise.all(systems.map(measureIdle))
await endAll(systems.flatMap(({ producer, worker }) => [producer, worker]))

// The alternatives take a long time to recover a killed worker's job, and are idle in the meantime. Measure them all
// concurrently, while this library's rounds run.
const recovering = args.runsPart('recovery') ? names : []
const kills = []
for (const name of recovering) if (name !== 'ours') kills.push(await prepareRecovery(name))
const alternativeRecoveries = Promise.all(kills.map((kill) => kill()))
if (recovering.includes('ours')) {
  for (let i = 0; i < repetitions; i++) await (await prepareRecovery('ours'))()
  for (let i = 0; i < (args.quick ? 1 : 3); i++) await measureLock()
}
await alternativeRecoveries
await server.end()

function getMetricStats(quantity: Metric): Pick<MetricResult, 'ours' | 'rivals'> {
  const rivals = names
    .filter((name) => name !== 'ours')
    .map((name) => [name, summarize(valuesOf(name, quantity))] as const)
  return { ours: summarize(valuesOf('ours', quantity)), rivals: Object.fromEntries(rivals) }
}

const unrecovered = recovering.filter((name) => name !== 'ours' && valuesOf(name, 'recovery').length === 0)

report(
  'postgres',
  [
    {
      id: 'single',
      name: 'jobs, a call for each',
      unit: '1/s',
      better: 'more',
      ...getMetricStats('single'),
      note: `${inflight} calls at a time, from the first call until the last handler begins`,
    },
    { name: 'statements for each job', unit: 'statements', ...getMetricStats('statements') },
    {
      id: 'batches',
      name: `jobs in batches of ${batchSize}`,
      unit: '1/s',
      better: 'more',
      ...getMetricStats('batched'),
      note: 'the rivals by their calls for batches; ours by calls in one turn. Graphile Worker keeps no outcome',
    },
    {
      id: 'delay',
      name: 'from the call to the handler',
      unit: 'ms',
      ...getMetricStats('delay'),
      note: 'one job at a time',
    },
    {
      name: 'statements of an idle worker',
      unit: '1/s',
      ...getMetricStats('idle'),
    },
    { name: 'connections of an idle worker', unit: 'count', ...getMetricStats('connections') },
    {
      name: 'job of a killed worker begins again',
      unit: 'ms',
      ...getMetricStats('recovery'),
      gaveUp: Object.fromEntries(unrecovered.map((name) => [name, `not within ${recoveryTimeoutMs / 1_000} s`])),
      note:
        'BullMQ with its defaults; pg-boss with its shortest heartbeat of 10 s and a check every 5 s; ' +
        'Graphile Worker waits four hours',
    },
    {
      name: 'its lock passes on, after the end of the lease',
      unit: 'ms',
      ours: summarize(valuesOf('ours', 'lock')),
    },
  ],
  args,
)
process.exit()
