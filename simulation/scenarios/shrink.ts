import { repeatCountOptions, type Outcome, type Scenario, type Settings } from './scenario.js'

/** The kinds of step to try removing, starting with those that make a run hardest to understand. */
const removableKinds = [
  'stranger',
  'corruption',
  'reordering',
  'duplication',
  'loss',
  'clog',
  'weather',
  'jump',
  'pause',
  'cut',
  'partition',
  'heal',
  'leave',
  'vanish',
  'crash',
  'restart',
  'large',
  'burst',
  'say',
  'expire',
  'delete',
  'set',
]

/**
 * Searches for the smallest run that still fails: first with fewer kinds of step, then with fewer steps. Removing a
 * kind can also change the remaining steps, so the smaller run might fail for a different reason.
 */
export async function shrink(
  scenario: Scenario,
  failing: Settings,
  onSmaller: (smaller: Settings) => void,
): Promise<Settings> {
  let best = failing
  const stillFails = async (settings: Settings): Promise<boolean> => {
    const outcome = await scenario.run(settings, () => {})
    if (hasPassed(outcome)) return false
    best = settings
    onSmaller(settings)
    return true
  }
  for (const kind of removableKinds) {
    if (!best.without.includes(kind)) await stillFails({ ...best, without: [...best.without, kind] })
  }
  // Binary search for the smallest number of steps that still fails.
  let tooFew = 0
  let enough = countSteps(await scenario.run(best, () => {}))
  while (enough - tooFew > 1) {
    const steps = (enough + tooFew) >> 1
    if (await stillFails({ ...best, steps })) enough = steps
    else tooFew = steps
  }
  return best
}

/** Whether a run succeeded: it violated no invariant, and the cluster converged. */
export function hasPassed(outcome: Outcome): boolean {
  return outcome.isConverged && outcome.violations.length === 0
}

/** Returns the command line that reproduces a run, starting with `command`. */
export function formatReplayCommand(scenario: Scenario, settings: Settings, command: string): string {
  const words = [command, scenario.name, `--seed ${settings.seed}`]
  if (settings.peers !== undefined) words.push(`--peers ${settings.peers}`)
  if (settings.loss !== undefined) words.push(`--loss ${settings.loss}`)
  if (settings.latencyMs !== undefined) words.push(`--latency ${settings.latencyMs.join(',')}`)
  const times = scenario.options.find((option) => repeatCountOptions.includes(option))
  if (settings.times !== undefined && times !== undefined) words.push(`--${times} ${settings.times}`)
  if (settings.seconds !== undefined) words.push(`--seconds ${settings.seconds}`)
  if (settings.pausing !== undefined) words.push(`--pausing ${settings.pausing}`)
  if (settings.steps !== undefined) words.push(`--steps ${settings.steps}`)
  if (settings.without.length > 0) words.push(`--without ${settings.without.join(',')}`)
  if (settings.beside !== undefined) words.push(`--beside ${settings.beside}`)
  return words.join(' ')
}

function countSteps(outcome: Outcome): number {
  return Number(outcome.figures['steps'] ?? 0)
}
