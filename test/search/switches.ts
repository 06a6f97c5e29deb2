import type { Release } from '../../simulation/release.js'
import type { Rule } from './model/rules.js'
import { knownIssues } from './known-issues.js'
import type { Plan } from './plan.js'
import { bugsThroughV18, bugsThroughV11, bugsThroughV15, bugsThroughV12, bugsThroughV17 } from './fixed-bugs.js'
import type { BugSwitch } from './rewrite.js'

const switches = {
  ...bugsThroughV11,
  ...bugsThroughV12,
  ...bugsThroughV15,
  ...bugsThroughV17,
  ...bugsThroughV18,
  ...knownIssues,
}

/** Whether a release is 1.0.0 or 1.1.0. */
export function isEarlyRelease({ Telepathine }: Release): boolean {
  return !('isComplete' in Telepathine.prototype)
}

/** Whether a release is 1.2.0 or earlier, and so has the bugs in `bugsThroughV12`. */
export function hasBugsThroughV12({ Telepathine }: Release): boolean {
  return !('isFounder' in Telepathine.prototype)
}

/** Whether a release is 1.5.0 or earlier, and so has the bugs in `bugsThroughV15`. */
export function hasBugsThroughV15({ Gossip }: Release): boolean {
  return !('flushAtExit' in Gossip.prototype)
}

/** Whether a release is 1.6.0 or earlier, and so sends duplicate transfers on low-bandwidth links. */
export function lacksPulls({ defaultConfig }: Release): boolean {
  return defaultConfig.capabilities?.additions.has('pulls') !== true
}

/** Whether a release is 1.7.0 or earlier, and so has the bugs in `bugsThroughV17`. */
export function hasBugsThroughV17({ Telepathine }: Release): boolean {
  return !('flushShared' in Telepathine.prototype)
}

/**
 * Whether a release is 1.8.0 or earlier, and so has the bugs in `bugsThroughV18`. This uses the version number, because
 * the API doesn't reveal it.
 */
export function hasBugsThroughV18({ version = '' }: Release): boolean {
  return /^1\.[0-8]\./.test(version)
}

/** Returns the names of the known bugs that a run must avoid, depending on which earlier releases it includes. */
export function getBugSwitchNames(
  includeThroughV15: boolean,
  includeThroughV12 = includeThroughV15,
  includeThroughV11 = includeThroughV12,
  includeSilentGaps = includeThroughV15,
  includeDiscoveryBugs = includeSilentGaps,
): string[] {
  return Object.keys({
    ...(includeThroughV11 && bugsThroughV11),
    ...(includeThroughV12 && bugsThroughV12),
    ...(includeThroughV15 && bugsThroughV15),
    ...(includeSilentGaps && bugsThroughV17),
    ...(includeDiscoveryBugs && bugsThroughV18),
    ...knownIssues,
  })
}

/** Works around the named bugs. Returns the plan with their triggers removed, and the rules that must be skipped. */
export function applyBugSwitches(plan: Plan, names: readonly string[]): { plan: Plan; unchecked: Rule[] } {
  const chosen = names.map((name) => switches[name] as BugSwitch)
  return {
    plan: chosen.reduce((result, each) => (typeof each === 'string' ? result : each(result)), plan),
    unchecked: chosen.filter((each) => typeof each === 'string'),
  }
}
