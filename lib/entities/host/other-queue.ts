import type { Report } from '../../common/warnings.js'
import { type HostAdvertisement, noQueueStoreId, type Placement, standbyMarker } from '../placement.js'

/**
 * Creates the warning that hosts of the same entity type use different queues. Startup order decides which hosts serve
 * the entities, so the warning doesn't claim that either queue is the right one.
 */
export function createOtherQueueWarning(
  name: string,
  type: string,
  own: HostAdvertisement,
  placement: Placement,
): Report | undefined {
  const [other] = placement.hostsWithOtherStore(own)
  const isServing = placement.usesActiveStore(own) && own.since !== standbyMarker
  if (other === undefined && isServing) return undefined
  const role = isServing ? `${name} serves the entities of ${type}` : `${name} hosts no entities of ${type}`
  const difference =
    other === undefined ? 'a previous host used a different queue' : `${other.peer} ${describeDifference(own, other)}`
  return {
    code: 'ERR_QUEUE',
    subject: role,
    cause: `${role}, and ${difference}. Either side may have the up-to-date entity states`,
    remedy: 'check which queue has them, stop all hosts, and start them with that queue or with { host: false }',
  }
}

function describeDifference(own: HostAdvertisement, other: HostAdvertisement): string {
  if (other.store === noQueueStoreId) return 'is a host without a queue'
  if (own.store === noQueueStoreId) return 'is a host with a queue, but this host has none'
  return `is a host with ${own.store === other.store ? 'a different copy of its database' : 'a different queue'}`
}
