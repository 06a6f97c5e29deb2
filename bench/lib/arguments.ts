import { parseArgs } from 'node:util'
import { installAlternatives, getAvailability, alternativeNames, type AlternativeName } from './alternatives.js'

/** A system under test: this library (`ours`) or an alternative. */
export type SystemName = 'ours' | AlternativeName

/** Node.js flags for all child processes, such as `--cpu-prof`. */
export const childFlags: string[] = []

/** The command-line options of a benchmark script. */
export interface Arguments {
  json: boolean
  /** Whether to run briefly and with few repetitions, just to test the script. */
  quick: boolean
  /** Number of repetitions, or undefined to use the script's default. */
  repetitions: number | undefined
  minutes: number | undefined
  /** Number of waiting jobs in `bench/groups.ts`, or undefined to use its default. */
  backlog: number | undefined
  /**
   * Whether to run the named part (scenario) of the benchmark script. If the command line names no parts, all of them
   * run.
   */
  runsPart(part: string): boolean
  /** Whether to measure this system. An alternative must be installed, and selected with `--rivals` or `--only`. */
  includesSystem(system: SystemName): boolean
}

/** Parses the command-line options that all benchmark scripts share. */
export function readArguments(parts: readonly string[] = []): Arguments {
  const { values, positionals } = parseArgs({
    options: {
      json: { type: 'boolean', default: false },
      rivals: { type: 'boolean', default: false },
      quick: { type: 'boolean', default: false },
      repetitions: { type: 'string' },
      minutes: { type: 'string' },
      backlog: { type: 'string' },
      only: { type: 'string', multiple: true },
      profile: { type: 'string' },
    },
    allowPositionals: true,
  })
  const unknownPart = positionals.find((part) => !parts.includes(part))
  if (unknownPart !== undefined) throw new Error(`the parts are ${parts.join(', ') || 'none'}, got ${unknownPart}`)
  const { json, quick, only, profile } = values
  const all = ['ours', ...alternativeNames]
  const unknown = only?.find((system) => !all.includes(system))
  if (unknown !== undefined) throw new Error(`--only ${unknown}: one of ${all.join(', ')}`)
  const isAlternative = (system: string): system is AlternativeName => (alternativeNames as string[]).includes(system)
  const rivals = values.rivals || only?.some(isAlternative) === true
  if (rivals) installAlternatives()
  if (profile !== undefined) childFlags.push('--cpu-prof', `--cpu-prof-dir=${profile}`)
  return {
    json,
    quick,
    repetitions: values.repetitions === undefined ? (quick ? 1 : undefined) : Number(values.repetitions),
    minutes: values.minutes === undefined ? undefined : Number(values.minutes),
    backlog: values.backlog === undefined ? undefined : Number(values.backlog),
    runsPart: (part) => positionals.length === 0 || positionals.includes(part),
    includesSystem: (system) =>
      (only === undefined || only.includes(system)) &&
      (!isAlternative(system) || (rivals && !('missing' in getAvailability(system)))),
  }
}
