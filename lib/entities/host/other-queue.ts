import type { Report } from '../../common/warnings.js'
import { type HostAdvertisement, noQueueStoreId, type Placement, standbyMarker } from '../placement.js'

/**
 * Creates the error for a host with a queue if hosts of the same entity type use different queues. Startup order
 * decides which hosts serve the entities, so the error doesn't claim that either queue is the right one.
 */
export function createOtherQueueError(
  name: string,
  type: string,
  own: HostAdvertisement,
  placement: Placement,
): Report | undefined {
  const other = placement.hostsWithOtherStore(own).find(({ store }) => store !== noQueueStoreId)
  const isServing = placement.usesActiveStore(own) && own.since !== standbyMarker
  if (other === undefined && isServing) return undefined
  const role = isServing ? `${name} serves the entities of ${type}` : `${name} hosts no entities of ${type}`
  const otherQueue = own.store === other?.store ? 'a different copy of its database' : 'a different queue'
  const difference =
    other === undefined ? 'a previous host used a different queue' : `${other.peer} is a host with ${otherQueue}`
  return {
    code: 'ERR_QUEUE',
    subject: role,
    cause: `${role}, and ${difference}. Either side may have the up-to-date entity states`,
    remedy: 'check which queue has them, stop all hosts, and start them with that queue or with { host: false }',
  }
}

/** Creates the warning for a host without a queue that is on standby, as happens while a queue is being added. */
export function createNoQueueWarning(name: string, type: string): Report {
  const subject = `${name} no longer hosts the entities of ${type}`
  return {
    code: 'ERR_QUEUE',
    subject,
    cause: `${subject}, because it has no queue and another host has one`,
    remedy: 'give it that queue, or pass { host: false }',
  }
}
