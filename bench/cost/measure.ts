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

/** Ports are fixed, because names decide the peers' order. They lie between the tests' and ephemeral ones. */
const basePort = 32_000
const portsPerWorkload = 40
const timeoutMs = 900_000
/** One more random number changes whom peers choose. The mean of several seeds moves much less. */
const trafficSeeds = 4

/** One thread, and no full collection: that would fall into some runs only, and discards optimized code. */
const deterministicV8Flags = [
  '--predictable',
  '--min-semi-space-size=4',
  '--max-semi-space-size=4',
  '--initial-old-space-size=1024',
  '--no-incremental-marking',
  '--no-short-builtin-calls',
  // V8 decides this from where a few early collections happen to fall, which moves a count by up to 7%.
  '--no-allocation-site-pretenuring',
]

/** Runs a workload with both packages, on the same ports and with the same seeds. */
export async function measure(name: string, { probe, released, present }: Builds): Promise<Measurement> {
  const workload = workloads[name] as Workload
  const lockPort = basePort + portsPerWorkload * Object.keys(workloads).indexOf(name)

  async function runsWith(dir: string, server?: PostgresServer): Promise<Counts[]> {
    const readings = join(dir, name)
    const args = [probe, name, dir, String(lockPort + 1), readings]
    if (workload.kind === 'instructions') {
      const flags = [...deterministicV8Flags, ...(workload.v8Flags ?? [])]
      const { operations = NaN } = await run([...cachegrindCommand(readings), ...seededNode(1), ...flags, ...args])
      return [{ instructions: instructionsBetweenReadings(readings) / operations }]
    }
    if (server !== undefined) return [await run([...seededNode(1), ...args, await server.createDatabase()])]
    const { seeds = trafficSeeds } = workload as TrafficWorkload
    const runs: Counts[] = []
    for (let seed = 1; seed <= seeds; seed++) runs.push(await run([...seededNode(seed), ...args]))
    return runs
  }

  // Another run on this machine may be using the ports.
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

function seededNode(seed: number): string[] {
  return [process.execPath, `--random-seed=${seed}`, '--hash-seed=1']
}

async function run([command = '', ...args]: readonly string[]): Promise<Counts> {
  // TELEPATHINE_CHECKS, DEBUG and NODE_OPTIONS would change the counts.
  const env = { PATH: process.env['PATH'] }
  const { stdout } = await promisify(execFile)(command, args, { env, timeout: timeoutMs })
  return JSON.parse(stdout) as Counts
}
