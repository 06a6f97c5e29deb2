/**
 * Measures the CPU time of an operation at a typical size and at ten times that size. Each size gets its own process
 * and a new embedded queue.
 *
 * ```
 * node --import tsx bench/growth.ts [--quick] [--json] [--repetitions 15]
 * ```
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { GrowthCommands } from './children/growth.js'
import { spawnChild } from './lib/child.js'
import type { MetricResult } from './lib/metric-result.js'
import { readArguments, report } from './lib/report.js'
import { type SampleStats, summarize } from './lib/sample.js'

const args = readArguments()
const repetitions = args.repetitions ?? 15
/** If a tenfold increase in size raises the cost by at most this factor, the cost is treated as independent of size. */
const maxGrowthFactor = 2

const cases: readonly [command: keyof GrowthCommands, size: number, step: string, things: string][] = [
  ['define', 100, 'defining a schedule, one by one', 'schedules'],
  ['idle', 1_000, 'five idle seconds', 'schedules'],
  ['delayed', 100, 'a delayed job', 'durable names'],
  ['cancel', 20_000, 'cancelling a job between two attempts', 'delayed jobs'],
  ['patterns', 1_000, '500 events', 'wildcard patterns'],
  ['listeners', 1_000, '500 events, each for a new `once`', 'other listeners'],
]

async function measure(command: keyof GrowthCommands, size: number): Promise<SampleStats | undefined> {
  const dir = mkdtempSync(join(tmpdir(), 'telepathine-growth-'))
  const child = await spawnChild<GrowthCommands>('growth')
  try {
    return summarize(await child.call(command, `file:${dir}`, size, repetitions))
  } finally {
    await child.end()
    rmSync(dir, { recursive: true, force: true })
  }
}

const results: MetricResult[] = []
for (const [command, usual, step, things] of args.includesSystem('ours') ? cases : []) {
  const size = args.quick ? usual / 10 : usual
  const nameAt = (count: number): string => `${step}, with ${count.toLocaleString('en')} ${things}`
  const small = measure(command, size)
  // Only the idle cases run concurrently, because idle processes don't disturb each other.
  if (command !== 'idle') await small
  const [few, many] = await Promise.all([small, measure(command, 10 * size)])
  const atMost = Number((maxGrowthFactor * (few?.median ?? 0)).toPrecision(2))
  results.push(
    { name: nameAt(size), unit: 'ms of CPU', ours: few },
    { name: nameAt(10 * size), unit: 'ms of CPU', ours: many, target: { atMost } },
  )
}

report('growth', results, args)
process.exit()
