/** Joins the counts of a queue with the workers of the cluster. */
import type { Survey } from '../../queue/engine.js'
import { durableLaterTag } from '../routing/adverts.js'
import type { Roster } from '../routing/roster.js'
import type { QueueInfo, QueueOverview } from '../types.js'
import { decodeJob } from './job.js'

/** The live peers that take jobs, by name. */
export function durableWorkers(roster: Roster): Map<string, string[]> {
  const workers = new Map<string, string[]>()
  for (const name of new Set(roster.summary().map(({ service }) => service))) {
    const durable = roster.endpoints(name).filter(({ offer, tags }) => offer.durable || tags.has(durableLaterTag))
    const peers = durable.map(({ peer }) => peer)
    if (peers.length > 0) workers.set(name, peers)
  }
  return workers
}

/** @param peers those that take jobs of this name, from any queue */
export function overviewOf(
  info: QueueInfo,
  survey: Survey | undefined,
  peers: readonly string[],
  now: number,
): QueueOverview {
  const { waiting, running = 0, isPaused = false, otherQueues = [] } = info
  const { heads = [], atLeast = [] } = survey ?? {}
  const workers = peers.filter((peer) => !otherQueues.includes(peer))
  const times = heads.flatMap((head) => (typeof head === 'number' ? head : (decodeJob(head)?.enqueuedAt ?? [])))
  return {
    ...info,
    workers,
    // A running job shows a worker that shares the queue but not the cluster.
    isUnserved: waiting > 0 && workers.length === 0 && !isPaused && (running === 0 || countsDelayedAsRunning(info)),
    oldestDueAt: times.length === 0 ? undefined : Math.floor(Math.min(now, ...times)),
    atLeast,
  }
}

function countsDelayedAsRunning({ delayed }: QueueInfo): boolean {
  return delayed === undefined
}

/** The counts of a name that RabbitMQ does not report, as this peer has not used it. */
export function uncounted(service: string): Survey {
  return { service, waiting: 0, delayed: undefined, running: undefined, dead: undefined, atLeast: ['waiting'] }
}
