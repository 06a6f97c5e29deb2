/**
 * Measures `stop()` on the old process and `joined()` on its replacement, in a rolling restart of three peers with
 * 100,000 counters, with and without the `counterHandoff` option. The target is to take at most 1.2 times as long with
 * the option.
 *
 * - `idle`: no counter changes during the restart.
 * - `traffic`: each running peer adds to 1,000 random counters per second.
 *
 * Without the option, each restart adds shares, which would slow down the next one. Every restart therefore gets a new
 * cluster, in which each counter has exactly one share per peer.
 *
 * ```
 * node --import tsx bench/counter-handoff.ts [--quick] [idle traffic]
 * ```
 */
import type { CounterHandoffCommands } from './children/counter-handoff.js'
import { endAll, spawnChild, spawnChildren, type Child } from './lib/child.js'
import { compareOption } from './lib/compare-option.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { sleep, until } from './lib/time.js'

type Process = Child<CounterHandoffCommands>

/** For each scenario, the number of counter additions per second that each peer makes. */
const scenarios = { idle: 0, traffic: 1_000 }
const args = readArguments(Object.keys(scenarios))
const peerCount = 3
const counterCount = args.quick ? 2_000 : 100_000
const shareCount = peerCount * counterCount
/**
 * The number of counters that the replacement peer adds to. If that creates no new shares, it has inherited the old
 * peer's writer ID.
 */
const probeCounterCount = 1_000
/** How long to wait after the initial writes, which each peer's log retains for a while, before measuring. */
const logCleanupDelayMs = args.quick ? 500 : 5_000
const timeoutMs = 60_000

const units = {
  'joined() time': 'ms',
  'stop() time': 'ms',
  'CPU time of the joining peer': 'ms',
  'received during the join': 'bytes',
  'sent during the join': 'bytes',
}
type RestartMetrics = Record<keyof typeof units, number>

/** Replaces one peer of a new cluster, and verifies the shares and the total. */
async function measureRestart(counterHandoff: boolean, perSecond: number): Promise<RestartMetrics> {
  const peers = await spawnChildren<CounterHandoffCommands>(peerCount, 'counter-handoff')
  const names: string[] = []
  for (const peer of peers) names.push((await peer.call('join', names, counterHandoff)).name)
  await Promise.all(peers.map((peer) => peer.call('addToEach', counterCount)))
  await waitForAllPeers(peers, 'shares', shareCount)
  if (perSecond > 0) for (const peer of peers) await peer.call('startTraffic', counterCount, perSecond)
  await sleep(logCleanupDelayMs)

  const departing = peers.pop() as Process
  const stopped = await departing.call('stop')
  await departing.end()
  const successor = await spawnChild<CounterHandoffCommands>('counter-handoff')
  const joined = await successor.call('join', names.slice(0, -1), counterHandoff)
  peers.push(successor)

  await expectShares(successor, shareCount, 'after the join')
  await successor.call('addToEach', probeCounterCount)
  await expectShares(successor, shareCount + (counterHandoff ? 0 : probeCounterCount), 'after its first additions')
  let total = stopped.added
  for (const peer of peers) total += await peer.call('stopTraffic')
  await waitForAllPeers(peers, 'total', total)
  await endAll(peers)
  return {
    'joined() time': joined.ms,
    'stop() time': stopped.ms,
    'CPU time of the joining peer': joined.cpuMs,
    'received during the join': joined.received,
    'sent during the join': joined.sent,
  }
}

async function expectShares(successor: Process, expected: number, when: string): Promise<void> {
  const shares = await successor.call('shares')
  if (shares !== expected) throw new Error(`the successor must have ${expected} shares ${when}, got ${shares}`)
}

async function waitForAllPeers(peers: readonly Process[], what: 'shares' | 'total', expected: number): Promise<void> {
  for (const peer of peers) {
    await until(`${what} of ${expected}`, async () => (await peer.call(what)) === expected, timeoutMs, 200)
  }
}

const results: MetricResult[] = []
for (const [part, perSecond] of Object.entries(scenarios)) {
  if (!args.runsPart(part)) continue
  const measure = (counterHandoff: boolean) => measureRestart(counterHandoff, perSecond)
  results.push(...(await compareOption(args, { part, units, rounds: args.repetitions ?? 9, measure })))
}
report('counter-handoff', results, args)
process.exit()
