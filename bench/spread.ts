/**
 * Measures how long 8, 32 and 60 peers take to discover each other, and to receive a value that one of them sets.
 *
 *     node --import tsx bench/spread.ts [--rivals] [--quick] [--json] [--repetitions 3] [--only side …]
 */
import { plainCluster } from './lib/plain-cluster.js'
import { readArguments, report, log, type Figure, type Side } from './lib/report.js'
import { rivals } from './lib/rivals.js'
import { sample } from './lib/sample.js'
import {
  datagramCluster,
  moleculerCluster,
  peerCluster,
  processes,
  serfCluster,
  type SpreadCluster,
} from './lib/spread-clusters.js'
import { now, sleep } from './lib/time.js'

const args = readArguments()
const sizes = [8, 32, 60]
/** Number of clusters of each size and side. */
const clusters = args.repetitions ?? 3
/** Number of values that are set in each cluster. */
const sets = args.quick ? 2 : 6
/** Number of values after which V8 has compiled the code that spreads them. */
const warmSets = args.quick ? 100 : 2_000
/** By size: the time of a value, and its multiple of the floor with a process for each peer. */
const targets: Readonly<Record<number, { ms: number; byFloor?: number }>> = {
  8: { ms: 1.5, byFloor: 2.1 },
  32: { ms: 3.5, byFloor: 2.5 },
  60: { ms: 12 },
}
/** Time limits. A cluster or message that exceeds one counts with the limit itself. */
const joinMsMax = args.quick ? 10_000 : 30_000
const publishMsMax = 20_000

/** Number of earlier joins of warm processes. */
const warmJoins = args.quick ? 3 : 50
const coldReason =
  'these are the first values of new processes, so V8 still compiles and interprets the code. ' +
  'The warm row sends the same datagrams with compiled code. [PROFILES.md](PROFILES.md) has the shares'

interface Measured {
  joins: number[]
  cpus: number[]
  spreads: number[]
  warm: number[]
}

const newMeasured = (): Measured => ({ joins: [], cpus: [], spreads: [], warm: [] })

const clusterStarters: Partial<Record<Side, (size: number) => Promise<SpreadCluster>>> = {
  floor: datagramCluster,
  ours: (size) => peerCluster('ours', size),
  original: (size) => peerCluster('original', size),
  moleculerTcp: moleculerCluster,
  serf: serfCluster,
}

/** The same before each value on all sides, because a core that has slept for longer answers more slowly. */
const pause = (): Promise<void> => sleep(20 + Math.random() * 200)

/** Calls `ask` until it returns a value; undefined: not within `ms`. */
async function within<T>(ms: number, pauseMs: number, ask: () => Promise<T | undefined>): Promise<T | undefined> {
  for (const end = now() + ms; now() < end; await sleep(pauseMs)) {
    const answer = await ask()
    if (answer !== undefined) return answer
  }
  return undefined
}

/** Returns whether all know each other. */
async function measureJoin(cluster: SpreadCluster, result: Measured): Promise<boolean> {
  const before = await cluster.cpuMs()
  const begun = await cluster.join()
  const joined = await within(joinMsMax, 100, () => cluster.joinedAt())
  result.joins.push(joined === undefined ? joinMsMax : joined - begun)
  if (joined !== undefined) result.cpus.push((await cluster.cpuMs()) - before)
  return joined !== undefined
}

async function measure(cluster: SpreadCluster, result: Measured, warms: boolean): Promise<void> {
  if (!(await measureJoin(cluster, result))) return
  await sleep(2_000)
  await measureSets(cluster, 1, result.spreads)
  if (!warms) return
  await warmUp((round) => cluster.publish(sets + round))
  await measureSets(cluster, sets + warmSets + 1, result.warm)
}

async function warmUp(publish: (round: number) => Promise<unknown>): Promise<void> {
  for (let round = 1; round <= warmSets; round++) {
    await publish(round)
    await sleep(1)
  }
  await sleep(4_000)
}

async function measureSets(cluster: SpreadCluster, first: number, times: number[]): Promise<void> {
  for (let round = first; round < first + sets; round++) {
    await cluster.prepare(round)
    await pause()
    const said = await cluster.publish(round)
    // wait for the usual duration first, because the processes need the cores for the message itself
    await sleep(150)
    const received = await within(publishMsMax, 100, () => cluster.receivedAt(round))
    times.push(received === undefined ? publishMsMax : received - said)
    if (received === undefined) return
  }
}

async function measureSize(size: number): Promise<Figure[]> {
  const floorCpus: number[] = []
  const sides = (Object.entries(clusterStarters) as [Side, (size: number) => Promise<SpreadCluster>][])
    .filter(([side]) => args.wants(side))
    .map(([side, make]) => ({ side, make, measured: newMeasured() }))
  for (let i = 0; i < clusters; i++) {
    if (args.wants('floor')) {
      const plain = await plainCluster(size, processes)
      floorCpus.push(plain.joinCpuMs)
      await plain.end()
    }
    for (const { side, make, measured } of sides) {
      // measure slow rivals only once, and those that never join only twice
      const [first = 0] = measured.joins
      if (first === joinMsMax ? i > 1 : first > 5_000) continue
      const cluster = await make(size)
      await measure(cluster, measured, side === 'floor' ? i === 0 : side === 'ours' || side === 'moleculerTcp')
      await cluster.end()
      const { joins, spreads } = measured
      log(
        `${side}: ${size} know each other after ${joins.at(-1)?.toFixed(0)} ms, ` +
          `the last of ${spreads.length} sets took ${spreads.at(-1)?.toFixed(1)} ms`,
      )
    }
  }
  const floor = sides.find(({ side }) => side === 'floor')?.measured ?? newMeasured()
  const each = (of: keyof Measured): Pick<Figure, 'ours' | 'rivals' | 'gaveUp'> => {
    const figure: Required<Pick<Figure, 'rivals' | 'gaveUp'>> & Pick<Figure, 'ours'> = { rivals: {}, gaveUp: {} }
    for (const { side, measured } of sides) {
      const isLost = measured.joins.every((ms) => ms === joinMsMax)
      if (side === 'ours') figure.ours = sample(measured[of])
      else if (side === 'floor' || (of === 'warm' && measured.warm.length === 0)) continue
      else if (isLost) figure.gaveUp[side] = `not within ${joinMsMax / 1_000} s`
      else if (sample(measured[of])?.min === publishMsMax) figure.gaveUp[side] = `not within ${publishMsMax / 1_000} s`
      else figure.rivals[side] = sample(measured[of])
    }
    return figure
  }
  /** Describes the sides that exceeded a limit sometimes, but not always. */
  const missed = (of: keyof Measured, msMax: number): string[] =>
    sides.flatMap(({ side, measured }) => {
      const missing = measured[of].filter((ms) => ms === msMax).length
      if (missing === 0 || measured.joins.every((ms) => ms === joinMsMax)) return []
      const who = side === 'ours' || side === 'floor' ? side : rivals[side].title
      return [`${who}: ${missing} of ${measured[of].length} not within ${msMax / 1_000} s, which they count as`]
    })
  const withNote = (notes: string[], first: string): Pick<Figure, 'note'> => {
    const all = [...notes, ...(size === 8 ? [first] : [])]
    return all.length === 0 ? {} : { note: all.join('; ') }
  }
  return [
    {
      name: `start until all ${size} know each other`,
      unit: 'ms',
      ...each('joins'),
      ...(size === 60 ? { target: { atMost: 1_000, statistic: 'max' } } : {}),
      reason: 'all peers share the cores of one machine; see their CPU time below',
      ...withNote(
        missed('joins', joinMsMax),
        'ours, 0.3.3 and moleculer are in four processes, serf in one each; serf is asked every 100 ms',
      ),
    },
    {
      name: `set until the last of ${size} knows`,
      unit: 'ms',
      ...each('spreads'),
      floor: sample(floor.spreads),
      target: { atMost: targets[size]?.ms ?? NaN },
      reason: coldReason,
      ...withNote(
        missed('spreads', publishMsMax),
        'telepathine: a key, set by each process in turn; moleculer: an ' +
          'event, always of the same node; serf: a user event; floor: a datagram to each of the others',
      ),
    },
    {
      name: `the same for ${size}, warm`,
      unit: 'ms',
      ...each('warm'),
      floor: sample(floor.warm),
      ...withNote(missed('warm', publishMsMax), `after ${warmSets} values`),
      reason: 'each peer stores the key with its version, for repairs and newcomers. moleculer and the floor do not',
    },
    {
      name: `CPU of all processes until all ${size} know each other`,
      unit: 'ms',
      ...each('cpus'),
      floor: sample(floorCpus),
      ...(size === 8 ? { target: { atMost: 60 } } : {}),
      ...withNote([], 'floor: Node.js opens the same ports and connections, and exchanges one message over each'),
      reason:
        'serf is a native program. Node.js needs the time of the floor for the sockets alone, and compiles all ' +
        'code at its first use. The last row shows 8 peers with code that has run before',
    },
  ]
}

/** Measures this library and the floor in turns, with a new process for each peer. */
async function measureApart(size: number): Promise<Figure[]> {
  const byFloor = targets[size]?.byFloor
  if (byFloor === undefined || !args.wants('ours') || !args.wants('floor')) return []
  const [ours, floor] = [newMeasured(), newMeasured()]
  const ratios: number[] = []
  for (let i = 0; i < clusters; i++) {
    const firstSetsMs = async (cluster: SpreadCluster, measured: Measured): Promise<number> => {
      const before = measured.spreads.length
      await measure(cluster, measured, i === 0)
      await cluster.end()
      return sample(measured.spreads.slice(before))?.median ?? NaN
    }
    const floorMs = await firstSetsMs(await datagramCluster(size, size), floor)
    ratios.push((await firstSetsMs(await peerCluster('ours', size, size), ours)) / floorMs)
  }
  return [
    {
      name: `set until the last of ${size} processes knows`,
      unit: 'ms',
      ours: sample(ours.spreads),
      floor: sample(floor.spreads),
    },
    {
      name: `the first sets to ${size - 1} processes, by the floor`,
      unit: 'times',
      target: { atMost: byFloor },
      ours: sample(ratios),
      reason: coldReason,
      note:
        `the median of the first ${sets} sets of a cluster, by that of the floor just before. Both sides have new ` +
        'processes, and each value is the first of its sender',
    },
    { name: `the same for ${size} processes, warm`, unit: 'ms', ours: sample(ours.warm), floor: sample(floor.warm) },
  ]
}

/** Measures the CPU time of joining in processes that have run the code before. */
async function measureWarmJoin(size: number): Promise<Figure> {
  const cluster = await peerCluster('ours', size)
  const measured = newMeasured()
  for (let i = 0; i < warmJoins + 3 * clusters; i++) {
    await measureJoin(cluster, i < warmJoins ? newMeasured() : measured)
    await cluster.leave()
  }
  await cluster.end()
  return {
    name: `CPU until all ${size} know each other, warm`,
    unit: 'ms',
    ours: sample(measured.cpus),
    note: `new peers in processes where ${warmJoins} clusters have formed before`,
  }
}

const figures: Figure[] = []
for (const size of sizes) figures.push(...(await measureSize(size)), ...(await measureApart(size)))
if (args.wants('ours')) figures.push(await measureWarmJoin(8))
report('spread', figures, args)
process.exit()
