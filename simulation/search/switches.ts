import type { Release } from '../release.js'
import type { Rule } from './model/rules.js'
import { openFaults } from './open-faults.js'
import type { Plan } from './plan.js'
import { discoveryFaults, earlyFaults, recentFaults, releasedFaults, silentGaps } from './released-faults.js'
import type { Switch } from './rewrite.js'

const switches = {
  ...earlyFaults,
  ...releasedFaults,
  ...recentFaults,
  ...silentGaps,
  ...discoveryFaults,
  ...openFaults,
}

/** Whether a release is 1.0.0 or 1.1.0. */
export function isEarlyRelease({ Telepathine }: Release): boolean {
  return !('isComplete' in Telepathine.prototype)
}

/** Whether a release is 1.2.0 or earlier, and so has the `releasedFaults`. */
export function isOldRelease({ Telepathine }: Release): boolean {
  return !('isFounder' in Telepathine.prototype)
}

/** Whether a release is 1.5.0 or earlier, and so has the `recentFaults`. */
export function hasRecentFaults({ Gossip }: Release): boolean {
  return !('flushAtExit' in Gossip.prototype)
}

/** Whether a release is 1.6.0 or earlier, and so repeats its transfers on low-bandwidth links. */
export function lacksPulls({ defaultConfig }: Release): boolean {
  return defaultConfig.capabilities?.additions.has('pulls') !== true
}

/** Whether a release is 1.7.0 or earlier, and so has the `silentGaps`. */
export function hasSilentGaps({ Telepathine }: Release): boolean {
  return !('flushShared' in Telepathine.prototype)
}

/** Whether a release is 1.8.0 or earlier, and so has the `discoveryFaults`. No part of the API shows that. */
export function hasDiscoveryFaults({ version = '' }: Release): boolean {
  return /^1\.[0-8]\./.test(version)
}

/** The names of the faults that a run must avoid. */
export function switchesFor(
  isBesideRecentFaults: boolean,
  isBesideOldRelease = isBesideRecentFaults,
  isBesideEarlyRelease = isBesideOldRelease,
  isBesideSilentGaps = isBesideRecentFaults,
  isBesideDiscoveryFaults = isBesideSilentGaps,
): string[] {
  return Object.keys({
    ...(isBesideEarlyRelease && earlyFaults),
    ...(isBesideOldRelease && releasedFaults),
    ...(isBesideRecentFaults && recentFaults),
    ...(isBesideSilentGaps && silentGaps),
    ...(isBesideDiscoveryFaults && discoveryFaults),
    ...openFaults,
  })
}

/** The plan without the triggers of these faults, and the rules that cannot be checked. */
export function applySwitches(plan: Plan, names: readonly string[]): { plan: Plan; unchecked: Rule[] } {
  const chosen = names.map((name) => switches[name] as Switch)
  return {
    plan: chosen.reduce((result, each) => (typeof each === 'string' ? result : each(result)), plan),
    unchecked: chosen.filter((each) => typeof each === 'string'),
  }
}
