import type { Output, Request } from './request.js'
import { choices as described, type ScenarioInfo } from './scenarios/choices.js'

export type { Request } from './request.js'
export type { Settings } from './scenarios/scenario.js'

/** The descriptions of all scenarios, for the CLI. */
export const choices: readonly ScenarioInfo[] = Object.values(described)

/**
 * Runs a scenario. Returns true if no invariant was violated and the cluster converged in every run.
 *
 * @throws RangeError (as a rejected promise) if there is no such scenario
 */
export async function run(request: Request, output: Output): Promise<boolean> {
  const [{ report }, { scenarios }] = await Promise.all([import('./report/report.js'), import('./scenarios/all.js')])
  const scenario = scenarios.find(({ name }) => name === request.scenario)
  if (scenario === undefined) throw new RangeError(`there is no scenario "${request.scenario}"`)
  return report(scenario, request, output)
}

/**
 * Returns an upper estimate of a run's heap usage. Each peer stores an entry for every other peer, and a copy of its
 * keys.
 */
export function heapBytes(scenario: string, peers: number): number {
  const allWrite = choices.find(({ name }) => name === scenario)?.allWrite ?? false
  return 500 * 2 ** 20 + peers * peers * (allWrite ? 10_000 : 250)
}
