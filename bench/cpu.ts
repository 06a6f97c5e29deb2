/**
 * Compares the CPU time of the current source with a baseline release. It measures two real processes together,
 * including kernel time and all threads. The workloads match those of `npm run cost`. The two versions run alternately,
 * with new processes in each round.
 *
 * ```
 * node --import tsx bench/cpu.ts [--quick] [--repetitions 7] [events sets map newcomer listing calls]
 * ```
 */
import type { CpuCommands, WriteKind } from './children/cpu.js'
import { buildAll } from './cost/build.js'
import { baselineVersion } from './cost/ceilings.js'
import { endAll, spawnChildren, type Child } from './lib/child.js'
import { resolveEntryPoint } from './lib/release.js'
import { log, readArguments, report, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'

type Process = Child<CpuCommands>
/**
 * Prepares two processes. Resolves with a function that runs the measured work and returns the number of operations.
 */
type PrepareWorkload = (first: Process, second: Process) => Promise<() => Promise<number>>

const workloads = {
  events: { about: 'an event with a text', prepare: prepareWrites('event', 200_000) },
  sets: { about: 'a set', prepare: prepareWrites('key', 100_000) },
  map: { about: 'a map write', prepare: prepareWrites('entry', 100_000) },
  newcomer: { about: "a newcomer's key", prepare: prepareInitialSync },
  listing: { about: 'a listed key', prepare: prepareKeyListing },
  calls: { about: 'a call, 64 at a time', prepare: prepareCalls },
} satisfies Record<string, { about: string; prepare: PrepareWorkload }>

const args = readArguments(Object.keys(workloads))
const rounds = args.repetitions ?? 7
const scaleForQuickMode = (count: number): number => (args.quick ? count / 20 : count)

function prepareWrites(write: WriteKind, usualCount: number): PrepareWorkload {
  return async (sender, receiver) => {
    await receiver.call('start', [await sender.call('start', [])])
    await receiver.call('receive', write)
    return withWarmUp(scaleForQuickMode(usualCount), (count) => sender.call('send', write, count))
  }
}

/**
 * Measures an initial sync. There is no warm-up, because a real joining peer also runs this code for the first time.
 */
async function prepareInitialSync(owner: Process, second: Process): ReturnType<PrepareWorkload> {
  const [count, name] = [scaleForQuickMode(100_000), await owner.call('start', [])]
  await owner.call('fill', count)
  return async () => {
    await second.call('start', [name])
    await second.call('has', name, count)
    return count
  }
}

async function prepareKeyListing(owner: Process, reader: Process): ReturnType<PrepareWorkload> {
  const [keys, name] = [scaleForQuickMode(100_000), await owner.call('start', [])]
  await owner.call('fill', keys)
  await reader.call('start', [name])
  return withWarmUp(10 * keys, (count) => reader.call('list', name, keys, count / keys))
}

async function prepareCalls(worker: Process, caller: Process): ReturnType<PrepareWorkload> {
  await caller.call('start', [await worker.call('start', [])])
  await worker.call('serveEcho')
  await caller.call('findEcho')
  return withWarmUp(scaleForQuickMode(100_000), (count) => caller.call('callEcho', count))
}

/** Warms up the JIT with half of the workload, and returns a function that runs the full workload. */
async function withWarmUp(count: number, work: (count: number) => Promise<void>): ReturnType<PrepareWorkload> {
  await work(count / 2)
  return () => work(count).then(() => count)
}

/** Returns the CPU time per operation, in microseconds, for the build of telepathine in `dir`. */
async function measure(prepare: PrepareWorkload, dir: string): Promise<number> {
  const pair = (await spawnChildren<CpuCommands>(2, 'cpu')) as [Process, Process]
  await Promise.all(
    pair.map((child) => child.call('load', [resolveEntryPoint(dir, '.'), resolveEntryPoint(dir, './work')])),
  )
  const cpuMs = async (): Promise<number> => (await pair[0].call('cpuMs')) + (await pair[1].call('cpuMs'))
  const work = await prepare(...pair)
  const before = await cpuMs()
  const count = await work()
  const usedMs = (await cpuMs()) - before
  await endAll(pair)
  return (usedMs * 1_000) / count
}

const builds = buildAll(baselineVersion)
const metricResults: MetricResult[] = []
for (const [name, { about, prepare }] of Object.entries(workloads)) {
  if (!args.runsPart(name)) continue
  const cpuUsByBuild = { released: [] as number[], present: [] as number[] }
  const sides = ['released', 'present'] as const
  for (let round = 0; round < rounds; round++) {
    for (const side of round % 2 === 0 ? sides : sides.toReversed()) {
      cpuUsByBuild[side].push(await measure(prepare, builds[side]))
    }
    log(
      `${name}: ${baselineVersion} ${cpuUsByBuild.released.at(-1)?.toFixed(2)} µs, ` +
        `sources ${cpuUsByBuild.present.at(-1)?.toFixed(2)} µs`,
    )
  }
  const ratios = cpuUsByBuild.present.map((present, round) => present / (cpuUsByBuild.released[round] ?? NaN))
  metricResults.push(
    { name: `${about}: ${baselineVersion}`, unit: 'µs', ours: summarize(cpuUsByBuild.released) },
    { name: `${about}: sources`, unit: 'µs', ours: summarize(cpuUsByBuild.present) },
    { name: `${about}: sources by ${baselineVersion}`, unit: 'times', ours: summarize(ratios) },
  )
}
report('cpu', metricResults, args)
process.exit()
