import { counter, byLabel, type Family, gauge } from '../metrics/families.js'
import { namesWithoutCounts } from '../metrics/zeros.js'
import { appStates, type Standing } from './rollout/app-state.js'

/** Apps that are shown apart at the most. */
const maxAppLabels = 64
const otherAppLabel = '_other'

/** What is measured of the worker apps here: the state of each, and how often each failed. */
export function createAppMetrics(
  states: ReadonlyMap<string, Standing['state']>,
  failures: ReadonlyMap<string, number>,
): Family[] {
  return [
    gauge(
      'apps',
      'Worker apps on this peer, by state. A waiting app has crashed and will be restarted.',
      ['state'],
      () => {
        const counts: Record<string, number> = Object.fromEntries(appStates.map((state) => [state, 0]))
        for (const state of states.values()) counts[state] = (counts[state] ?? 0) + 1
        return byLabel('state', counts)
      },
    ),
    counter(
      'app_failures_total',
      'Number of times a worker app on this peer crashed or failed to start.',
      ['app'],
      () => {
        const counts: Record<string, number> = {}
        let shown = 0
        for (const [app, count] of failures) {
          const name = shown++ < maxAppLabels ? app : otherAppLabel
          counts[name] = (counts[name] ?? 0) + count
        }
        for (const app of namesWithoutCounts(failures, states.keys(), maxAppLabels)) counts[app] ??= 0
        return byLabel('app', counts)
      },
    ),
  ]
}
