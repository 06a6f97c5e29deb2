/**
 * Measures the longest event loop stall while peers hold, receive and drop large amounts of state (see
 * `lib/stall-monitor.ts`). The cluster has a writer and two readers, one of them with listeners. Each case reports the
 * longest stall among the peers that are running. All peers use the `snapshot` option, and each repetition uses new
 * processes. Set `STALLS=map:500000` to select one kind of state and one size.
 *
 * ```
 * node --import tsx bench/stalls.ts [--repetitions N] [--quick] [--json]
 * ```
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { StateKind } from './children/stalls.js'
import { log, readArguments, report, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { forgetAfterMs, StallCluster } from './lib/stall-cluster.js'
import { sleep } from './lib/time.js'

/** Runs one case, and records its longest stall. */
type Measure = (name: string, run: () => Promise<unknown>) => Promise<void>

const args = readArguments()
const lifetimeMs = 3_600_000
/**
 * How far to advance the clocks so that tombstones are collected: `tombstoneMs` for those of per-peer keys, and
 * `deletionMs` for those of shared maps.
 */
const tombstoneMs = 61_000
const deletionMs = 25 * 3_600_000

async function keys(cluster: StallCluster, count: number, measure: Measure): Promise<void> {
  const fill = async (): Promise<void> => {
    await cluster.writer.call('fill', 'keys', 0, count, lifetimeMs)
    await cluster.waitForEntry(count - 1)
  }
  await measure('they are written', fill)
  await measure('newcomers join', () => cluster.startReaders().then(() => cluster.waitForEntry(count - 1)))
  await measure('GET /state', () => cluster.get('/state?peer=:writer'))
  await measure('the dashboard', () => cluster.openDashboard())
  await measure('a reader searches them for believe()', async () => {
    await cluster.readers[0]?.call('believe', 'believed:*')
  })
  await measure('the owner returns', () => pauseWriter(cluster))
  await measure('the owner restarts', () => cluster.startWriter().then(() => cluster.waitForEntry(0, false)))
  await measure('they are broadcast', fill)
  await measure('they expire together', () => cluster.advanceClocks(lifetimeMs))
  await measure('their tombstones are collected', () => cluster.advanceClocks(tombstoneMs))
  await runUnmeasured(cluster, fill)
  await measure('a resync after half were deleted', async () => {
    await cluster.withReadersFrozen(async () => {
      await cluster.writer.call('remove', 'keys', 0, count / 2)
      await cluster.advanceClocks(tombstoneMs, [cluster.writer])
      await cluster.writer.call('idle')
    })
    await cluster.waitForEntry(count / 2 - 1, false)
  })
  await measure('the owner calls stop() and start(), with half', async () => {
    await cluster.writer.call('restart')
    await cluster.waitForEntry(count - 1)
  })
  await measure('a reader calls stop() and start(), with half', async () => {
    await cluster.readers[1]?.call('restart')
    await cluster.waitForEntry(count - 1)
  })
  await measure('the dead owner is forgotten, with half', async () => {
    await killWriter(cluster)
    await cluster.advanceClocks(forgetAfterMs, cluster.readers)
    await cluster.waitForWriterStatus('known', false)
  })
}

async function map(cluster: StallCluster, count: number, measure: Measure): Promise<void> {
  const fill = (first: number, end: number) => cluster.writer.call('fill', 'map', first, end, lifetimeMs)
  const grown = count + count / 10
  await measure('they are written', () => fill(0, count))
  await measure('newcomers join', () => cluster.startReaders().then(() => cluster.waitForEntry(count - 1)))
  await measure('GET /maps', () => cluster.get('/maps/bench'))
  await measure('the dashboard', () => cluster.openDashboard())
  await measure('a writer restarts', () => cluster.startWriter())
  await measure('a partition heals', async () => {
    await cluster.withReadersFrozen(() => fill(count, grown).then(() => sleep(500)))
    await cluster.waitForEntry(grown - 1)
  })
  await measure('they expire together', () => cluster.advanceClocks(lifetimeMs))
  await measure('they are broadcast, and leave the logs', async () => {
    await fill(0, count)
    await cluster.waitForEntry(count - 1)
    await sleep(2_500)
  })
  await measure('they are deleted', async () => {
    await cluster.writer.call('remove', 'map', 0, count)
    await cluster.waitForEntry(count - 1, false)
    await sleep(2_500)
  })
  await measure('the deletions are swept', () => cluster.advanceClocks(deletionMs))
}

async function presence(cluster: StallCluster, count: number, measure: Measure): Promise<void> {
  await measure('they are written', () => cluster.writer.call('fill', 'presence', 0, count, 0))
  await measure('newcomers join', () => cluster.startReaders().then(() => cluster.waitForEntry(count - 1)))
  await measure('GET /presence', () => cluster.get('/presence/bench'))
  await measure('their peer returns', () => pauseWriter(cluster).then(() => cluster.waitForEntry(count - 1)))
  await measure('their peer dies', () => killWriter(cluster))
}

async function counters(cluster: StallCluster, count: number, measure: Measure): Promise<void> {
  await measure('they are written', () => cluster.writer.call('fill', 'counters', 0, count, 0))
  await measure('newcomers join', () => cluster.startReaders().then(() => cluster.waitForEntry(count - 1)))
  await measure('GET /counters', () => cluster.get('/counters'))
  await measure('the first GET /metrics', () => cluster.get('/metrics'))
  await measure('the dashboard', () => cluster.openDashboard())
}

async function rooms(cluster: StallCluster, count: number, measure: Measure): Promise<void> {
  await measure('they are written', () => cluster.writer.call('fill', 'rooms', 0, count, 0))
  await measure('newcomers join', () => cluster.startReaders().then(() => cluster.waitForEntry(count - 1)))
  await measure('GET /maps', () => cluster.get('/maps'))
  await measure('the dashboard', () => cluster.openDashboard())
  await measure('their peer dies', () => killWriter(cluster))
}

async function pauseWriter(cluster: StallCluster): Promise<void> {
  cluster.writer.signal('SIGSTOP')
  await cluster.waitForWriterStatus('live', false)
  cluster.writer.signal('SIGCONT')
  await cluster.waitForWriterStatus('live', true)
}

async function killWriter(cluster: StallCluster): Promise<void> {
  await cluster.killWriter()
  await cluster.waitForWriterStatus('live', false)
}

async function runUnmeasured(cluster: StallCluster, run: () => Promise<void>): Promise<void> {
  await run()
  await cluster.longestStalls()
}

const stateScenarios = [
  { stateKind: 'keys', what: 'keys', usual: 100_000, cases: keys },
  { stateKind: 'map', what: 'map entries', usual: 50_000, cases: map },
  { stateKind: 'presence', what: 'presence entries', usual: 5_000, cases: presence },
  { stateKind: 'counters', what: 'counters', usual: 5_000, cases: counters },
  { stateKind: 'rooms', what: 'maps and presence lists', usual: 5_000, cases: rooms },
] as const satisfies readonly { stateKind: StateKind; [more: string]: unknown }[]

const dir = mkdtempSync(join(tmpdir(), 'stalls-'))
process.on('exit', () => rmSync(dir, { recursive: true, force: true }))

/**
 * For each case name, a list with one item per repetition, which maps each peer's role (writer or reader) to its
 * longest stall.
 */
type StallsByCase = Map<string, Map<string, number>[]>

async function measureKind(
  { stateKind, what, cases }: (typeof stateScenarios)[number],
  count: number,
  stalls: StallsByCase,
) {
  if (!`${stateKind}:${count}:`.startsWith(`${process.env['STALLS'] ?? stateKind}:`)) return
  const cluster = new StallCluster(stateKind, mkdtempSync(join(dir, 'cluster-')))
  await cluster.startWriter()
  await cases(cluster, count, async (title, run) => {
    await run()
    const stallsByRole = await cluster.longestStalls()
    const name = `${count.toLocaleString('en')} ${what}: ${title}`
    log(`${name}: ${formatByRole(stallsByRole)}`)
    stalls.set(name, [...(stalls.get(name) ?? []), stallsByRole])
  })
  await cluster.end()
}

function formatByRole(stallsByRole: Map<string, number>): string {
  return [...stallsByRole].map(([role, ms]) => `${role} ${ms.toFixed(0)} ms`).join(', ')
}

function toMetricResult([name, repetitions]: [string, Map<string, number>[]]): MetricResult {
  const longest = repetitions.map((stallsByRole) => Math.max(...stallsByRole.values()))
  const worst = repetitions[longest.indexOf(Math.max(...longest))] as Map<string, number>
  return {
    name,
    unit: 'ms',
    target: { atMost: 50 },
    ours: summarize(longest),
    note: `at worst: ${formatByRole(worst)}`,
  }
}

const repetitions = args.quick ? 1 : (args.repetitions ?? 3)
const results: MetricResult[] = []
for (const kind of stateScenarios) {
  const counts = args.quick ? [kind.usual / 10] : [kind.usual, 10 * kind.usual]
  const sizes = counts.map((count) => ({ count, stalls: new Map() as StallsByCase }))
  // Run both sizes concurrently, because the smaller one spends most of its time waiting.
  for (let i = 0; i < repetitions; i++)
    await Promise.all(sizes.map((size) => measureKind(kind, size.count, size.stalls)))
  results.push(...sizes.flatMap(({ stalls }) => [...stalls].map(toMetricResult)))
}
report('stalls', results, args)
process.exit()
