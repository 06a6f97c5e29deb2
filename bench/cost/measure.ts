import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { type PostgresServer, startPostgres } from '../lib/postgres-server.js'
import { until } from '../lib/time.js'
import type { Builds } from './build.js'
import { cachegrindCommand, instructionsBetweenReadings } from './cachegrind.js'
import type { Measurement } from './rows.js'
import type { Counts, TrafficWorkload, Workload } from './workload.js'
import { workloads } from './workloads.js'

/**
 * The first port that workloads use. Ports are fixed because they are part of peer names, which determine the order of
 * the peers. The range starts above the tests' ports, and just below Linux's ephemeral ports.
 */
const basePort = 32_000
const portsPerWorkload = 40
/** How many ranges fit below the ephemeral ports, which any connection may take. Later workloads reuse the ranges. */
const portRangeCount = Math.floor((32_768 - basePort) / portsPerWorkload)
const timeoutMs = 900_000
/**
 * Number of random seeds to average a traffic workload over. A single extra random draw changes which peers contact
 * each other, but the mean over several seeds varies much less.
 */
const defaultSeedCount = 4

/**
 * Flags that make V8 single-threaded and avoid full garbage collections, which would only occur in some runs and would
 * discard optimized code.
 */
const deterministicV8Flags = [
  '--predictable',
  '--min-semi-space-size=4',
  '--max-semi-space-size=4',
  '--initial-old-space-size=1024',
  '--no-incremental-marking',
  '--no-short-builtin-calls',
  // Disable pretenuring (allocating directly in the old generation). V8 decides on it from the timing of a few early
  // garbage collections, which can change an instruction count by up to 7%.
  '--no-allocation-site-pretenuring',
]

/**
 * Runs a workload with both the baseline release and the current source, on the same ports and with the same random
 * seeds.
 */
export async function measure(name: string, { probe, released, present }: Builds): Promise<Measurement> {
  const workload = workloads[name] as Workload
  const lockPort = basePort + portsPerWorkload * (Object.keys(workloads).indexOf(name) % portRangeCount)

  async function runsWith(dir: string, server?: PostgresServer): Promise<Counts[]> {
    const readings = join(dir, name)
    const args = [probe, name, dir, String(lockPort + 1), readings]
    if (workload.kind === 'instructions') {
      const flags = [...deterministicV8Flags, ...(workload.v8Flags ?? [])]
      const { operations = NaN } = await run([
        ...cachegrindCommand(readings),
        ...seededNodeCommand(1),
        ...flags,
        ...args,
      ])
      return [{ instructions: instructionsBetweenReadings(readings) / operations }]
    }
    if (server !== undefined) return [await run([...seededNodeCommand(1), ...args, await server.createDatabase()])]
    const { seeds = defaultSeedCount, v8Flags = [] } = workload as TrafficWorkload
    const runs: Counts[] = []
    for (let seed = 1; seed <= seeds; seed++) runs.push(await run([...seededNodeCommand(seed), ...v8Flags, ...args]))
    return runs
  }

  // Use a port as a lock, because another run on this machine might be using the same port range.
  await using lock = createServer()
  const acquire = (): Promise<boolean> =>
    once(lock.listen(lockPort, '127.0.0.1'), 'listening').then(Boolean, () => false)
  await until(`port ${lockPort} is free`, acquire, timeoutMs, 500)
  const server = workload.kind === 'database' ? await startPostgres() : undefined
  try {
    return { released: await runsWith(released, server), present: await runsWith(present, server) }
  } finally {
    await server?.end()
  }
}

function seededNodeCommand(seed: number): string[] {
  return [process.execPath, `--random-seed=${seed}`, '--hash-seed=1']
}

async function run([command = '', ...args]: readonly string[]): Promise<Counts> {
  // Pass only `PATH`, because variables such as TELEPATHINE_CHECKS, DEBUG and NODE_OPTIONS would change the counts.
  const env = { PATH: process.env['PATH'] }
  const { stdout } = await promisify(execFile)(command, args, { env, timeout: timeoutMs })
  return JSON.parse(stdout) as Counts
}
