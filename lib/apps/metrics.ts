import { counter, byLabel, type Family, gauge } from '../metrics/families.js'
import { namesWithoutCounts } from '../metrics/zeros.js'
import { appStates, type Standing } from './rollout/app-state.js'

/** Maximum number of apps that get their own label value. The rest are grouped under `_other`. */
const maxAppLabels = 64
const otherAppLabel = '_other'

/** Creates the metric families for this peer's worker apps: the number of apps in each state, and failures per app. */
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
