/**
 * Measures entities with an embedded queue and with a private PostgreSQL server. Both sync every commit to disk. One
 * process makes the calls, and each host runs in its own process.
 *
 * ```
 * node --import tsx bench/entities.ts [--quick] [--json] [--profile dir]
 * ```
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { open } from 'lmdb'
import type { EntitiesCommands, CallKind } from './children/entities.js'
import { type Child, endAll, spawnChild } from './lib/child.js'
import { freePorts } from './lib/peers.js'
import { queryOne, startPostgres } from './lib/postgres-server.js'
import { type MetricResult, log, readArguments, report } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { now, sleep, until } from './lib/time.js'

const args = readArguments()
const repetitions = args.repetitions ?? 5
const roundDurationMs = args.quick ? 300 : 1_000
const inflight = 256
/** Number of entities that the throughput runs call, round-robin. */
const busyEntityCount = 1_000
/** The number of hosts that a cluster grows to. After that, each repetition kills one host. */
const maxHosts = repetitions + 3
const placedEntityCount = 4_000
const takeoverEntityCount = 100
const idleEntityCount = args.quick ? 10_000 : 100_000
const idleWindowMs = args.quick ? 1_000 : 6_000
const joinMs = 2_000
/**
 * How long to wait before measuring an idle peer, because it keeps advertising call statistics for several seconds
 * after its last call.
 */
const cooldownMs = 11_000

const engines = ['folder', 'PostgreSQL'] as const
type Engine = (typeof engines)[number]
type Metric =
  | CallKind
  | `${CallKind} cpu`
  | 'read share'
  | 'read requests'
  | 'per commit'
  | 'moved'
  | 'takeover'
  | 'takeover cpu'
  | 'idle bytes'
  | 'entries'
  | 'gossip'

const dir = mkdtempSync(join(tmpdir(), 'bench-entities-'))
process.on('exit', () => rmSync(dir, { recursive: true, force: true, maxRetries: 10 }))
const server = await startPostgres()

const results = new Map<string, number[]>()

function note(engine: Engine, quantity: Metric, value: number): void {
  results.set(`${engine} ${quantity}`, [...(results.get(`${engine} ${quantity}`) ?? []), value])
  log(`${engine}: ${quantity} ${Number(value.toPrecision(3))}`)
}

interface Peer {
  readonly name: string
  readonly child: Child<EntitiesCommands>
}

interface Cluster {
  readonly engine: Engine
  readonly url: string
  /** Returns a number that increases by one with each commit. */
  readonly commits: () => Promise<number>
  readonly caller: Peer
  readonly hosts: Peer[]
}

async function createQueue(engine: Engine): Promise<Pick<Cluster, 'url' | 'commits'>> {
  if (engine === 'PostgreSQL') {
    const nextId = 'SELECT pg_snapshot_xmax(pg_current_snapshot()) AS id'
    return {
      url: await server.createDatabase(),
      commits: async () => Number((await queryOne(server.url, nextId))?.['id']),
    }
  }
  const path = mkdtempSync(join(dir, 'queue-'))
  // Open the database before starting the hosts, because LMDB must not be opened while another process is committing.
  const database = open({ path, noSubdir: false, overlappingSync: false })
  return { url: `file:${path}`, commits: async () => (database.getStats() as { lastTxnId: number }).lastTxnId }
}

async function startPeer(seeds: string[], url: string | null): Promise<Peer> {
  const child = await spawnChild<EntitiesCommands>('entities', { execArgv: ['--expose-gc'] })
  const [port = 0] = await freePorts(1)
  return { child, name: await child.call('start', port, seeds, url) }
}

/** Starts a caller and one host. */
async function startCluster(engine: Engine): Promise<Cluster> {
  const cluster: Cluster = { engine, ...(await createQueue(engine)), caller: await startPeer([], null), hosts: [] }
  await addHost(cluster)
  return cluster
}

async function addHost(cluster: Cluster): Promise<void> {
  cluster.hosts.push(await startPeer([cluster.caller.name], cluster.url))
  await waitForHosts(cluster)
}

async function waitForHosts({ caller, hosts }: Cluster): Promise<void> {
  for (const { name, child } of [caller, ...hosts]) {
    await until(`${name} knows all hosts`, async () => (await child.call('hosts')) === hosts.length, 60_000)
  }
}

const end = ({ caller, hosts }: Cluster): Promise<void> => endAll([caller, ...hosts].map(({ child }) => child))

/** Rotates the items, so that each round starts with a different one. */
function rotateItems<T>(items: readonly T[], round: number): T[] {
  const first = round % items.length
  return [...items.slice(first), ...items.slice(0, first)]
}

/** Returns the running totals across all processes. */
async function readTotals({
  commits,
  caller,
  hosts,
}: Cluster): Promise<Record<'cpuMs' | 'requests' | 'commits', number>> {
  const all = await Promise.all([caller, ...hosts].map(({ child }) => child.call('counts')))
  const sum = (name: 'cpuMs' | 'engineRequests'): number => all.reduce((total, each) => total + each[name], 0)
  return { cpuMs: sum('cpuMs'), requests: sum('engineRequests'), commits: await commits() }
}

async function measureCalls(cluster: Cluster, round: number): Promise<void> {
  const { engine, caller } = cluster
  const rates = { request: 0, read: 0, change: 0 }
  for (const callKind of rotateItems(['request', 'read', 'change'] as const, round)) {
    const before = await readTotals(cluster)
    const { perSecond, count } = await caller.child.call('flood', callKind, busyEntityCount, inflight, roundDurationMs)
    const after = await readTotals(cluster)
    note(engine, callKind, (rates[callKind] = perSecond))
    note(engine, `${callKind} cpu`, ((after.cpuMs - before.cpuMs) * 1_000) / count)
    if (callKind === 'read') note(engine, 'read requests', after.requests - before.requests)
    if (callKind !== 'change') continue
    if (after.requests - before.requests < count) throw new Error('the requests to the engine are not counted')
    note(engine, 'per commit', count / (after.commits - before.commits))
  }
  note(engine, 'read share', rates.read / rates.request)
}

async function measureJoin(cluster: Cluster): Promise<void> {
  const { engine, caller, hosts } = cluster
  const before = await caller.child.call('owners', placedEntityCount)
  await addHost(cluster)
  const moved = (await caller.child.call('owners', placedEntityCount)).filter((owner, i) => owner !== before[i])
  note(engine, 'moved', (moved.length / placedEntityCount) * hosts.length)
}

async function measureKill(cluster: Cluster): Promise<void> {
  const { engine, caller, hosts } = cluster
  const owners = await caller.child.call('owners', placedEntityCount)
  const [victim] = hosts.splice(0, 1) as [Peer]
  const keys = owners.flatMap((owner, n) => (owner === victim.name ? [n] : [])).slice(0, takeoverEntityCount)
  await sleep(500)
  const before = await readTotals(cluster)
  note(engine, 'takeover', await caller.child.call('kill', victim.child.pid, keys))
  note(engine, 'takeover cpu', (await readTotals(cluster)).cpuMs - before.cpuMs)
  await waitForHosts(cluster)
}

async function measureIdle(engine: Engine): Promise<void> {
  const cluster = await startCluster(engine)
  const [{ child: host }] = cluster.hosts as [Peer]
  const sampleIdle = async (): Promise<{ bytes: number; entries: number; perMs: number }> => {
    const [before, startedAt] = [await host.call('gossip'), now()]
    await sleep(idleWindowMs)
    const after = await host.call('gossip')
    const perMs = (after.bytes - before.bytes) / (now() - startedAt)
    return { entries: after.entries - before.entries, perMs, bytes: await host.call('usedBytes') }
  }
  await sleep(joinMs)
  const empty = await sampleIdle()
  await cluster.caller.child.call('create', idleEntityCount)
  await sleep(cooldownMs)
  const full = await sampleIdle()
  if ((await host.call('counts')).open !== idleEntityCount) throw new Error('not all entities are open')
  note(engine, 'idle bytes', (full.bytes - empty.bytes) / idleEntityCount)
  note(engine, 'entries', full.entries)
  note(engine, 'gossip', full.perMs / empty.perMs)
  await end(cluster)
}

const clusters: Cluster[] = []
for (const engine of engines) clusters.push(await startCluster(engine))
for (const { caller } of clusters) await caller.child.call('create', placedEntityCount)
// The first round is a warm-up.
for (let round = 0; round <= repetitions; round++) {
  for (const cluster of rotateItems(clusters, round)) await measureCalls(cluster, round)
  if (round === 0) results.clear()
}
for (let round = 1; round < maxHosts; round++) for (const each of rotateItems(clusters, round)) await measureJoin(each)
for (let round = 0; round < repetitions; round++)
  for (const each of rotateItems(clusters, round)) await measureKill(each)
await Promise.all(clusters.map(end))
for (const engine of engines) await measureIdle(engine)
await server.end()

/** Summarizes a metric as a single benchmark result, pooling the samples from both queue engines. */
function combineEngineResults(quantity: Metric, result: MetricResult): MetricResult {
  return { ...result, ours: summarize(engines.flatMap((engine) => results.get(`${engine} ${quantity}`) ?? [])) }
}

/** Summarizes a metric as a separate benchmark result for each queue engine. */
function getResultsPerEngine(quantity: Metric, { name, note: text, ...result }: MetricResult): MetricResult[] {
  return engines.map((engine, i) => ({
    ...result,
    ...(i === 0 && text !== undefined && { note: text }),
    name: `${name}, ${engine}`,
    ours: summarize(results.get(`${engine} ${quantity}`) ?? []),
  }))
}

const rate = { unit: '1/s', better: 'more' } as const
const idle = `${idleEntityCount.toLocaleString('en')} idle entities`

report(
  'entities',
  [
    combineEngineResults('request', {
      name: 'request',
      ...rate,
      note: `an echo of 100 bytes, ${inflight} calls at a time`,
    }),
    combineEngineResults('read', {
      name: 'calls that change nothing',
      ...rate,
      note: `the same, to ${busyEntityCount} entities in turn`,
    }),
    combineEngineResults('read share', { name: 'by request', unit: 'times', better: 'more' }),
    combineEngineResults('read requests', {
      name: 'their requests to the engine',
      unit: 'count',
      note: 'besides those that a host makes by the clock: for its lease, and for entities that are kept open',
    }),
    ...getResultsPerEngine('change', { name: 'changes', ...rate }),
    ...getResultsPerEngine('per commit', {
      name: 'changes in a commit',
      unit: 'count',
      better: 'more',
      note: 'by the ids of the transactions',
    }),
    combineEngineResults('request cpu', {
      name: 'CPU time of a request',
      unit: 'µs',
      note: 'of caller and host, without a server',
    }),
    combineEngineResults('read cpu', { name: 'CPU time of a call that changes nothing', unit: 'µs' }),
    ...getResultsPerEngine('change cpu', { name: 'CPU time of a change', unit: 'µs' }),
    combineEngineResults('idle bytes', {
      name: `memory for each of ${idle}`,
      unit: 'B',
      note: 'heap and external memory of the host, with the key and a stored state of one number',
    }),
    combineEngineResults('entries', { name: 'entries that their host adds to its log', unit: 'count' }),
    combineEngineResults('gossip', { name: 'its bytes of gossip, by those of an empty host', unit: 'times' }),
    ...getResultsPerEngine('takeover', {
      name: 'entities of a killed host answer again',
      unit: 'ms',
      note: `from SIGKILL until ${takeoverEntityCount} of them have answered with their stored state`,
    }),
    ...getResultsPerEngine('takeover cpu', { name: 'CPU time of the other peers meanwhile', unit: 'ms' }),
    combineEngineResults('moved', {
      name: 'keys that a join moves, by 1/n',
      unit: 'times',
      note: `each join from 2 to ${maxHosts} hosts`,
    }),
  ],
  args,
)
process.exit()
