/**
 * Compares this library's store with `@keyv/postgres` and Redis, using one process, 2,000 keys, and 100-byte values
 * with a TTL. One row writes 100 kB values instead. The private PostgreSQL server syncs every commit to disk. In the
 * `keyv` scenario, this library's store is also accessed through Keyv, and a concurrency of 4 is measured too. The
 * `counts` scenario also measures increments, on PostgreSQL.
 *
 * ```
 * node --import tsx bench/stores.ts [--rivals] [postgres keyv folder counts]
 * ```
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { StoresCommands } from './children/stores.js'
import { spawnChild } from './lib/child.js'
import { type Contender, runInterleaved, type Starters, type RoundResults } from './lib/interleave.js'
import { startPostgres } from './lib/postgres-server.js'
import { type MetricResult, readArguments, report } from './lib/report.js'
import { startRedis } from './lib/servers.js'

const args = readArguments(['postgres', 'keyv', 'folder', 'counts'])
const roundDurationMs = args.quick ? 200 : 500

const metrics = {
  reads: ['reads, 64 at a time', 'reads', 64],
  writes: ['writes, 64 at a time', 'writes', 64],
  counts: ['increments, 64 at a time', 'counts', 64],
  hot: ['increments of one key, 64 at a time', 'hot', 64],
  fourReads: ['reads, 4 at a time', 'reads', 4],
  fourWrites: ['writes, 4 at a time', 'writes', 4],
  read: ['reads, one at a time', 'reads', 1],
  write: ['writes, one at a time', 'writes', 1],
  largeWrite: ['writes of 100 kB, one at a time', 'largeWrites', 1],
} as const
type Metric = keyof typeof metrics
const names: Metric[] = ['reads', 'writes', 'read', 'write', 'largeWrite']
if (args.runsPart('keyv')) names.push('fourReads', 'fourWrites')
if (args.runsPart('counts')) names.push('counts', 'hot')

async function startContender(...openArgs: Parameters<StoresCommands['open']>): Promise<Contender<Metric>> {
  const child = await spawnChild<StoresCommands>('stores')
  await child.call('open', ...openArgs)
  const measure = async (): Promise<RoundResults<Metric>> => {
    const values: RoundResults<Metric> = {}
    for (const name of names) {
      const [, operation, inflight] = metrics[name]
      const rate = await child.call('rate', operation, inflight, roundDurationMs)
      if (rate !== undefined) values[name] = rate
    }
    return values
  }
  return { measure, processes: [child] }
}

const onRedis = (fsync: 'never' | 'always') => async (): Promise<Contender<Metric>> => {
  const server = await startRedis({ fsync })
  const { measure, processes = [] } = await startContender('redis', String(server.port))
  return { measure, processes: [...processes, server] }
}

async function measureAllMetrics(title: string, starters: Starters<Metric>): Promise<MetricResult[]> {
  const columns = await runInterleaved(args, starters, { rounds: args.repetitions ?? 5, warmUps: 2 })
  return names
    .map((name): MetricResult => ({
      id: name,
      name: `${title}: ${metrics[name][0]}`,
      unit: '1/s',
      better: 'more',
      ...columns(name),
    }))
    .filter(({ ours }) => ours !== undefined)
}

const results: MetricResult[] = []
const redis = { redis: onRedis('never'), redisOnDisk: onRedis('always') }
const runsPostgres = args.runsPart('postgres') || args.runsPart('counts')
if (runsPostgres || args.runsPart('keyv')) {
  const server = await startPostgres()
  const on = (system: Parameters<typeof startContender>[0]) => async () =>
    startContender(system, await server.createDatabase())
  const keyvPostgres = on('keyvPostgres')
  if (runsPostgres)
    results.push(...(await measureAllMetrics('PostgreSQL', { ours: on('ours'), keyvPostgres, ...redis })))
  if (args.runsPart('keyv') && args.includesSystem('keyvPostgres')) {
    results.push(...(await measureAllMetrics('under Keyv', { ours: on('oursByKeyv'), keyvPostgres })))
  }
  await server.end()
}
if (args.runsPart('folder')) {
  const dir = mkdtempSync(join(tmpdir(), 'telepathine-bench-'))
  process.on('exit', () => rmSync(dir, { recursive: true, force: true }))
  results.push(...(await measureAllMetrics('folder', { ours: () => startContender('ours', `file:${dir}`), ...redis })))
}
report('stores', results, args)
process.exit()
