/**
 * Runs microbenchmarks of individual protocol components. Each repetition uses a new process, because V8 optimizes
 * differently in each one. To select microbenchmarks, pass the first word of their names in `lib/parts.ts`.
 *
 * ```
 * node --import tsx bench/micro.ts [codec value …]
 * ```
 */
import type { MicroCommands } from './children/micro.js'
import { spawnChild } from './lib/child.js'
import { microbenchmarkNames, microbenchmarks } from './lib/parts.js'
import { log, readArguments, report, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'

const groupOf = (name: string): string => name.split(/[: ]/)[0] ?? name
const args = readArguments([...new Set(microbenchmarkNames.map(groupOf))])
/** The duration of one sample. It is short, so that some samples are undisturbed even on a busy machine. */
const sampleMs = 3
const samples = args.quick ? 10 : 60

const results: MetricResult[] = []
for (const name of microbenchmarkNames.filter((each) => args.runsPart(groupOf(each)))) {
  log(name)
  const microseconds: number[] = []
  for (let round = 0; round < (args.repetitions ?? 5); round++) {
    const child = await spawnChild<MicroCommands>('micro')
    microseconds.push((await child.call('measure', name, samples, sampleMs)) / 1_000)
    await child.end()
  }
  results.push({ name: `${name} (${microbenchmarks[name]})`, unit: 'µs', ours: summarize(microseconds) })
}
report('micro', results, args)
process.exit()
