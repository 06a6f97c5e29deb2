/**
 * The process being measured. It runs one workload and prints its counts:
 *
 * ```
 * main.js <workload> <package directory> <first port> <Cachegrind file> [database URL]
 * ```
 */
import crypto from 'node:crypto'
import { syncBuiltinESMExports } from 'node:module'
import os from 'node:os'
import { resolveEntryPoint } from '../../lib/release.js'
import { saveInstructionCounts } from '../cachegrind.js'
import type { Counts, Round, Workload } from '../workload.js'
import { workloads } from '../workloads.js'
import { ActivityCounter } from './activity.js'
import { type Library, WorkloadCluster } from './workload-cluster.js'
import { LoopClock } from './loop-clock.js'

const warmUpRounds = 3
const countedRounds = 3

const [name = '', dir = '', firstPort = '', cachegrindFile = '', url = ''] = process.argv.slice(2)
const workload = workloads[name] as Workload
const activity = new ActivityCounter()
const time = new LoopClock(activity)
removeRandomness()
activity.watchSockets()
time.install()
const library = {
  ...(await import(resolveEntryPoint(dir, '.'))),
  ...(await import(resolveEntryPoint(dir, './work'))),
} as Library
// Start the clock only after loading, which takes a variable number of event loop iterations.
if (workload.kind !== 'database') time.start()
const cluster = new WorkloadCluster(dir, library, time, activity, Number(firstPort))
const counts =
  workload.kind === 'instructions' ? runRounds(await workload.prepare(cluster)) : workload.count(cluster, url)
console.log(JSON.stringify(await counts))
process.exit()

/** Makes random bytes and the load average deterministic. `Math.random` is seeded by a V8 flag. */
function removeRandomness(): void {
  Object.assign(crypto, { randomBytes: (size: number) => Buffer.alloc(size).map(() => Math.random() * 256) })
  os.loadavg = () => [0.5, 0.5, 0.5]
  syncBuiltinESMExports()
}

async function runRounds(round: Round): Promise<Counts> {
  for (let i = 0; i < warmUpRounds; i++) await round()
  let operations = 0
  saveInstructionCounts(cachegrindFile, 'first')
  for (let i = 0; i < countedRounds; i++) operations += await round()
  saveInstructionCounts(cachegrindFile, 'last')
  return { operations }
}
