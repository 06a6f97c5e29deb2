import type { Release } from '../../simulation/release.js'
import type { Rule } from './model/rules.js'
import { knownIssues } from './known-issues.js'
import type { Plan } from './plan.js'
import { bugsUpTo1_8, bugsUpTo1_1, bugsUpTo1_5, bugsUpTo1_2, bugsUpTo1_7 } from './fixed-bugs.js'
import type { BugSwitch } from './rewrite.js'

const bugSwitches = {
  ...bugsUpTo1_1,
  ...bugsUpTo1_2,
  ...bugsUpTo1_5,
  ...bugsUpTo1_7,
  ...bugsUpTo1_8,
  ...knownIssues,
}

/** Whether a release is 1.0.0 or 1.1.0. */
export function isEarlyRelease({ Telepathine }: Release): boolean {
  return !('isComplete' in Telepathine.prototype)
}

/** Whether a release is 1.2.0 or earlier, and so has the bugs in `bugsUpTo1_2`. */
export function hasBugsUpTo1_2({ Telepathine }: Release): boolean {
  return !('isFounder' in Telepathine.prototype)
}

/** Whether a release is 1.5.0 or earlier, and so has the bugs in `bugsUpTo1_5`. */
export function hasBugsUpTo1_5({ Gossip }: Release): boolean {
  return !('flushAtExit' in Gossip.prototype)
}

/** Whether a release is 1.6.0 or earlier, and so sends duplicate transfers on low-bandwidth links. */
export function lacksPulls({ defaultConfig }: Release): boolean {
  return defaultConfig.capabilities?.additions.has('pulls') !== true
}

/** Whether a release is 1.7.0 or earlier, and so has the bugs in `bugsUpTo1_7`. */
export function hasBugsUpTo1_7({ Telepathine }: Release): boolean {
  return !('flushShared' in Telepathine.prototype)
}

/**
 * Whether a release is 1.8.0 or earlier, and so has the bugs in `bugsUpTo1_8`. This uses the version number, because
 * the API doesn't reveal it.
 */
export function hasBugsUpTo1_8({ version = '' }: Release): boolean {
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
    ...(includeThroughV11 && bugsUpTo1_1),
    ...(includeThroughV12 && bugsUpTo1_2),
    ...(includeThroughV15 && bugsUpTo1_5),
    ...(includeSilentGaps && bugsUpTo1_7),
    ...(includeDiscoveryBugs && bugsUpTo1_8),
    ...knownIssues,
  })
}

/** Works around the named bugs. Returns the plan with their triggers removed, and the rules that must be skipped. */
export function applyBugSwitches(plan: Plan, names: readonly string[]): { plan: Plan; unchecked: Rule[] } {
  const chosen = names.map((name) => bugSwitches[name] as BugSwitch)
  return {
    plan: chosen.reduce((result, each) => (typeof each === 'string' ? result : each(result)), plan),
    unchecked: chosen.filter((each) => typeof each === 'string'),
  }
}
