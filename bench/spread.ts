/**
 * Measures how long 8, 32 and 60 peers take to discover each other, and to receive a value that the first peer sets.
 * The `new` scenarios start a new cluster for each round. The `warm` scenarios reuse one cluster, after warming it up
 * with 2,000 values. In `apart-8`, each peer has its own process, as each Serf agent does.
 *
 * ```
 * node --import tsx bench/spread.ts [--rivals] [new-8 new-32 new-60 warm-8 warm-32 apart-8]
 * ```
 */
import { withoutSetup, runInterleaved, type Contender, type RoundResults } from './lib/interleave.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'
import {
  createMoleculerCluster,
  createPeerCluster,
  createSerfCluster,
  type PropagationCluster,
} from './lib/spread-clusters.js'
import { now, sleep } from './lib/time.js'

const args = readArguments(['new-8', 'new-32', 'new-60', 'warm-8', 'warm-32', 'apart-8'])
/** Each round's result is the median of this many writes. */
const setsPerRound = args.quick ? 2 : 6
/** Number of writes needed for V8 to optimize the code that propagates them. */
const warmUpSets = args.quick ? 100 : 2_000
const joinTimeoutMs = 30_000
/**
 * Timeout for one value to reach all members, after which its latency is recorded as infinite. This is needed because
 * Serf's gossip sometimes misses an agent, which then has to wait for a full state exchange.
 */
const valueTimeoutMs = 2_000

/** Polls `getTime` until it returns a timestamp. Returns Infinity if it doesn't within `ms`. */
async function pollForTime(getTime: () => Promise<number | undefined>, ms: number): Promise<number> {
  for (const end = now() + ms; now() < end; await sleep(100)) {
    const time = await getTime()
    if (time !== undefined) return time
  }
  return Infinity
}

async function formCluster(cluster: PropagationCluster): Promise<RoundResults<'join' | 'cpu'>> {
  const before = await cluster.cpuMs()
  const startedAt = await cluster.join()
  const join = (await pollForTime(() => cluster.joinedAt(), joinTimeoutMs)) - startedAt
  if (join === Infinity) throw new Error(`not within ${joinTimeoutMs / 1_000} s`)
  const cpu = (await cluster.cpuMs()) - before
  await sleep(2_000)
  return { join, cpu }
}

async function medianSetMs(cluster: PropagationCluster, first: number): Promise<number> {
  const times: number[] = []
  for (let n = first; n < first + setsPerRound; n++) {
    await cluster.prepare(n)
    // Use the same delay for all systems, because a core that has been idle for longer wakes up more slowly.
    await sleep(20 + Math.random() * 200)
    // Wait for the typical duration before polling, because the processes need the CPU to propagate the value.
    const publishedAt = await cluster.publish(n, 150)
    times.push((await pollForTime(() => cluster.receivedAt(n), valueTimeoutMs)) - publishedAt)
  }
  const median = summarize(times)?.median ?? NaN
  if (median === Infinity) throw new Error(`half of the values took over ${valueTimeoutMs / 1_000} s`)
  return median
}

async function measureNewCluster(cluster: PropagationCluster): Promise<RoundResults<'join' | 'cpu' | 'set'>> {
  try {
    return { ...(await formCluster(cluster)), set: await medianSetMs(cluster, 0) }
  } finally {
    await cluster.end()
  }
}

async function warmUp(cluster: PropagationCluster, values = warmUpSets): Promise<Contender<'set'>> {
  await formCluster(cluster)
  for (let n = 0; n < values; n++) await cluster.publish(n, 1)
  if (values > 0) await sleep(4_000)
  return {
    measure: async (round) => ({ set: await medianSetMs(cluster, values + round * setsPerRound) }),
    processes: [cluster],
  }
}

const results: MetricResult[] = []
for (const size of [8, 32, 60].filter((each) => args.runsPart(`new-${each}`))) {
  const columns = await runInterleaved(
    args,
    {
      ours: withoutSetup(() => createPeerCluster('ours', size).then(measureNewCluster)),
      original: withoutSetup(() => createPeerCluster('original', size).then(measureNewCluster)),
      moleculerTcp: withoutSetup(() => createMoleculerCluster(size).then(measureNewCluster)),
      serf: withoutSetup(() => createSerfCluster(size, 'first').then(measureNewCluster)),
    },
    { rounds: args.repetitions ?? 3 },
  )
  results.push(
    {
      name: `start until all ${size} know each other`,
      unit: 'ms',
      ...columns('join'),
      note: 'serf has a process for each member and is asked every 100 ms; the others are in four processes',
    },
    { name: `CPU until all ${size} know each other`, unit: 'ms', ...columns('cpu') },
    { id: `new-${size}`, name: `the first values, until the last of ${size} knows`, unit: 'ms', ...columns('set') },
  )
}
for (const size of [8, 32].filter((each) => args.runsPart(`warm-${each}`))) {
  const columns = await runInterleaved(
    args,
    {
      ours: () => createPeerCluster('ours', size).then(warmUp),
      moleculerTcp: () => createMoleculerCluster(size).then(warmUp),
    },
    { rounds: args.repetitions ?? 15 },
  )
  results.push({ id: `warm-${size}`, name: `a value until the last of ${size} knows`, unit: 'ms', ...columns('set') })
}
if (args.runsPart('apart-8')) {
  // Skip the warm-up, because Serf would still have the 2,000 warm-up values queued during the measurement.
  const columns = await runInterleaved(
    args,
    {
      ours: async () => warmUp(await createPeerCluster('ours', 8, 1), 0),
      serf: async () => warmUp(await createSerfCluster(8, 'all'), 0),
    },
    { rounds: args.repetitions ?? 5 },
  )
  results.push({ id: 'apart-8', name: 'a value until the last of 8 processes knows', unit: 'ms', ...columns('set') })
}
report('spread', results, args)
process.exit()
