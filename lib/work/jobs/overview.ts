/** Combines a queue's job counts with information about the cluster's workers. */
import type { JobCounts } from '../../queue/engine.js'
import type { ServiceRegistry } from '../routing/service-registry.js'
import type { QueueInfo, QueueOverview } from '../types.js'
import { decodeJob } from './job.js'

/** Returns the live peers that consume jobs, by job name. */
export function getDurableWorkers(registry: ServiceRegistry): Map<string, string[]> {
  const workers = new Map<string, string[]>()
  for (const name of new Set(registry.summary().map(({ service }) => service))) {
    const durable = registry.endpoints(name).filter(({ isDurable }) => isDurable)
    const peers = durable.map(({ peer }) => peer)
    if (peers.length > 0) workers.set(name, peers)
  }
  return workers
}

/** @param peers the peers that consume jobs with this name, from any queue */
export function buildOverview(
  info: QueueInfo,
  survey: JobCounts | undefined,
  peers: readonly string[],
  now: number,
): QueueOverview {
  const { isPaused = false, otherQueues = [] } = info
  const { heads = [], atLeast = [] } = survey ?? {}
  const workers = peers.filter((peer) => !otherQueues.includes(peer))
  const times = heads.flatMap((head) => (typeof head === 'number' ? head : (decodeJob(head)?.enqueuedAt ?? [])))
  return {
    ...info,
    workers,
    isUnserved: workers.length === 0 && !isPaused && needsWorker(info),
    oldestDueAt: times.length === 0 ? undefined : Math.floor(Math.min(now, ...times)),
    atLeast,
  }
}

function needsWorker({ waiting, delayed, running = 0 }: QueueInfo): boolean {
  // JetStream reports a job as running from its first delivery onward, even if it is back in the queue and overdue.
  if (delayed === undefined) return waiting + running > 0
  // If a job is running, there must be a worker, even if it only shares the queue and isn't in this cluster.
  return waiting > 0 && running === 0
}

/**
 * Returns placeholder counts for a job name that the engine didn't report. On RabbitMQ, only the names that this peer
 * has used are reported.
 */
export function createUnknownCounts(service: string): JobCounts {
  return { service, waiting: 0, delayed: undefined, running: undefined, dead: undefined, atLeast: ['waiting'] }
}
