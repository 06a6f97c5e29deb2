import { parseArgs } from 'node:util'
import { installRivals, presence, rivalNames, type RivalName } from './rivals.js'

/** A measured system: this library or a rival. */
export type Side = 'ours' | RivalName

/** Node.js flags for all children, such as `--cpu-prof`. */
export const childFlags: string[] = []

/** Command line options of a benchmark script. */
export interface Arguments {
  json: boolean
  /** Whether to measure briefly and with few repetitions, only to test the script. */
  quick: boolean
  /** Number of repetitions; undefined: the default of the script. */
  repetitions: number | undefined
  minutes: number | undefined
  /** Whether to measure this part of the script. Without a part on the command line, all are measured. */
  runs(part: string): boolean
  /** Whether to measure this side. Rivals must be installed, and need `--rivals` or `--only`. */
  wants(side: Side): boolean
}

/** Parses the command line, which all scripts have in common. */
export function readArguments(parts: readonly string[] = []): Arguments {
  const { values, positionals } = parseArgs({
    options: {
      json: { type: 'boolean', default: false },
      rivals: { type: 'boolean', default: false },
      quick: { type: 'boolean', default: false },
      repetitions: { type: 'string' },
      minutes: { type: 'string' },
      only: { type: 'string', multiple: true },
      profile: { type: 'string' },
    },
    allowPositionals: true,
  })
  const stray = positionals.find((part) => !parts.includes(part))
  if (stray !== undefined) throw new Error(`the parts are ${parts.join(', ') || 'none'}, got ${stray}`)
  const { json, quick, only, profile } = values
  const all = ['ours', ...rivalNames]
  const unknown = only?.find((side) => !all.includes(side))
  if (unknown !== undefined) throw new Error(`--only ${unknown}: one of ${all.join(', ')}`)
  const isRival = (side: string): side is RivalName => (rivalNames as string[]).includes(side)
  const rivals = values.rivals || only?.some(isRival) === true
  if (rivals) installRivals()
  if (profile !== undefined) childFlags.push('--cpu-prof', `--cpu-prof-dir=${profile}`)
  return {
    json,
    quick,
    repetitions: values.repetitions === undefined ? (quick ? 1 : undefined) : Number(values.repetitions),
    minutes: values.minutes === undefined ? undefined : Number(values.minutes),
    runs: (part) => positionals.length === 0 || positionals.includes(part),
    wants: (side) =>
      (only === undefined || only.includes(side)) && (!isRival(side) || (rivals && !('missing' in presence(side)))),
  }
}
