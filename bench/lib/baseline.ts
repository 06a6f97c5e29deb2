import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { benchFolder } from './folders.js'
import { machine, type Machine } from './machine.js'
import { partNames, type PartName } from './parts.js'
import { sample, type Sample } from './sample.js'

/** Nanoseconds that each part took: the fastest sample of each process. */
export type Timings = Partial<Record<PartName, number[]>>

/** Content of bench/baseline.json. */
export interface Baseline {
  machine: Machine
  date: string
  commit: string
  timings: Timings
}

const file = join(benchFolder, 'baseline.json')

/** Smaller changes always count as noise. */
const leastChange = 0.08

/** Reads the stored baseline, or undefined. */
export const readBaseline = (): Baseline | undefined =>
  existsSync(file) ? (JSON.parse(readFileSync(file, 'utf8')) as Baseline) : undefined

/** Stores the timings as the new baseline. */
export function writeBaseline(timings: Timings): void {
  const { stdout } = spawnSync('git', ['rev-parse', '--short', 'HEAD'], { cwd: benchFolder, encoding: 'utf8' })
  const date = new Date().toISOString()
  const baseline: Baseline = { machine: machine(), date, commit: stdout.trim(), timings }
  writeFileSync(file, `${JSON.stringify(baseline, undefined, 1)}\n`)
}

/** Change of one part. `change` is 0.1 if it is 10 % slower; up to `noise` the change means nothing. */
export interface Change {
  part: PartName
  before: number
  after: number
  change: number
  noise: number
}

/**
 * Compares the fastest samples, because other load only makes a sample slower. The yardstick of each run corrects for
 * the speed of the machine. Noise is the distance from the fastest process to the median one, summed over both runs.
 */
export function changes(before: Timings, after: Timings): Change[] {
  const machines = fastest(after.yardstick) / fastest(before.yardstick)
  return partNames.flatMap((part) => {
    const [a, b] = [sample(before[part] ?? []), sample(after[part] ?? [])]
    if (a === undefined || b === undefined || part === 'yardstick') return []
    const noise = Math.max(leastChange, spread(a) + spread(b))
    return [{ part, before: a.min, after: b.min, change: b.min / a.min / machines - 1, noise }]
  })
}

const fastest = (ns: readonly number[] = []): number => sample(ns)?.min ?? NaN
const spread = ({ median, min }: Sample): number => median / min - 1
