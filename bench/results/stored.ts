import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Figure } from '../lib/figure.js'
import { benchDir } from '../lib/directories.js'
import type { BackgroundLoad } from './machine.js'

/** The last measurement of a row. It has a figure or a failure. */
export interface Result {
  /** When it began. */
  date: string
  seconds: number
  commit: string
  machine: string
  load?: BackgroundLoad
  /** The rival's packages and programs, with their versions. */
  versions: string
  figure?: Figure
  failure?: string
  /** The failure is only that this machine cannot run the row. */
  isLeftOut?: true
  /** What readers must know about figures that another method has measured. */
  remark?: string
}

/** The content of bench/results.json, by the `id` of each row. */
export type Results = Partial<Record<string, Result>>

export function readResults(): Results {
  const file = join(benchDir, 'results.json')
  return existsSync(file) ? (JSON.parse(readFileSync(file, 'utf8')) as Results) : {}
}
