import { choices as described, type Choice } from './scenarios/choices.js'
import type { Settings } from './scenarios/scenario.js'

export type { Settings } from './scenarios/scenario.js'

/** All scenarios, as the command line lists them. */
export const choices: readonly Choice[] = Object.values(described)

/** Everything that the command line asks for. */
export interface Request {
  /** Name of the scenario. */
  readonly scenario: string
  readonly settings: Settings
  /** Number of runs. Each has the next seed. */
  readonly count: number
  /** Whether to search for a smaller run if one fails. */
  readonly shrink: boolean
  /** Whether to print one JSON object instead of text. */
  readonly json: boolean
  /** SVG file for the curve of the last run. */
  readonly svg: string | undefined
  /** Beginning of the command that repeats a run, up to the name of the scenario. */
  readonly command: string
}

/** Receives the output, line by line. */
export interface Output {
  /** Results. */
  print(line: string): void
  /** Progress, and the commands that repeat failed runs. */
  log(line: string): void
}

/**
 * Runs a scenario. Returns true if no invariant was violated and the cluster converged in every run.
 *
 * @throws RangeError (by rejection) if there is no such scenario
 */
export async function run(request: Request, output: Output): Promise<boolean> {
  const [{ report }, { scenarios }] = await Promise.all([import('./report/report.js'), import('./scenarios/all.js')])
  const scenario = scenarios.find(({ name }) => name === request.scenario)
  if (scenario === undefined) throw new RangeError(`there is no scenario "${request.scenario}"`)
  return report(scenario, request, output)
}

/** Upper estimate of the heap for a run. Every peer stores an entry for every other. */
export function heapBytes(peers: number): number {
  return 500 * 2 ** 20 + peers * peers * 250
}
