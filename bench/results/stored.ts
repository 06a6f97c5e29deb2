import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { MetricResult } from '../lib/metric-result.js'
import { benchDir } from '../lib/directories.js'
import type { BackgroundLoad } from './machine.js'

/**
 * The latest measurement for a row of bench/RESULTS.md. It has either the measured values (`figure`) or an error
 * message (`failure`).
 */
export interface Result {
  /** When the measurement started. */
  date: string
  seconds: number
  commit: string
  machine: string
  load?: BackgroundLoad
  /** The alternative's packages and executables, with their versions. */
  versions: string
  figure?: MetricResult
  failure?: string
  /** Set if the row was skipped because this machine can't run it. `failure` then has the reason. */
  isLeftOut?: true
  /** A caveat to show readers if the row was measured with a different method. */
  remark?: string
}

/** The contents of bench/results.json, keyed by row `id`. */
export type Results = Partial<Record<string, Result>>

export function readResults(): Results {
  const file = join(benchDir, 'results.json')
  return existsSync(file) ? (JSON.parse(readFileSync(file, 'utf8')) as Results) : {}
}
