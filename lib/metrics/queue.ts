import type { QueueInfo } from '../work/index.js'
import { otherServicesLabel } from '../work/stats.js'
import { type Family, gauge, type Labels, unlabeled } from './families.js'

/** Maximum number of job names that get their own `service` label value. The rest are grouped under `_other`. */
const maxServiceLabels = 64

const jobStates = ['waiting', 'delayed', 'running', 'dead', 'unreadable'] as const

/**
 * The metrics for a peer's queue. While the engine is unresponsive, job counts are omitted rather than stale.
 *
 * @param query returns undefined if there is no queue, and resolves to undefined if the engine doesn't respond
 */
export function queueFamilies(query: () => Promise<readonly QueueInfo[] | undefined> | undefined): Family[] {
  return [
    gauge('queue_up', '1 if the queue engine responds within a second, otherwise 0.', [], async () => {
      const response = query()
      return response === undefined ? [] : unlabeled((await response) === undefined ? 0 : 1)
    }),
    gauge('queue_jobs', 'Jobs in the queue, by service and state.', ['service', 'state'], async () =>
      jobCounts((await query()) ?? []),
    ),
  ]
}

/**
 * Returns the number of jobs for each job name and each state that the engine reports. Names beyond `maxServiceLabels`
 * are summed under `_other`.
 */
function jobCounts(queues: readonly QueueInfo[]): (readonly [Labels, number])[] {
  const sums = new Map<string, readonly [Labels, number]>()
  queues.forEach((queue, at) => {
    const service = at < maxServiceLabels ? queue.name : otherServicesLabel
    for (const state of jobStates) {
      const key = `${state} ${service}`
      const count = queue[state]
      if (count !== undefined) sums.set(key, [{ service, state }, count + (sums.get(key)?.[1] ?? 0)])
    }
  })
  return [...sums.values()]
}
