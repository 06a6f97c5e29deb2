/** The format of the advertisements in which a worker publishes its services and its load. */
import { decodeValue, encodeValue } from '../../common/codec/values.js'
import { type ServiceStats, statsToAdvert } from '../stats.js'
import type { AdvertisedEntities } from './entity-stats.js'

/** The information that a worker advertises about a service. */
export interface ServiceOffer {
  readonly version: string | undefined
  readonly concurrency: number
  readonly tags: readonly string[]
  /** Whether the service consumes durable jobs as well. */
  readonly durable: boolean
}

/** A service's advertisement is named `ws` followed by the service name. The load advertisement is named `wl`. */
export const serviceAdvertPrefix = 'ws'
export const loadAdvertName = 'wl'

/**
 * Tags a worker that is still starting. Such a worker receives calls only if there is no other worker, and those calls
 * wait until it has started.
 */
export const startingTag = 'telepathine:starting'
/** Tags a starting worker that will consume durable jobs once it has started. */
export const durableAfterStartTag = 'telepathine:durable-later'

const maxAdvertBytes = 16_384

export const noStats: ReadonlyMap<string, ServiceStats> = new Map()

export function encodeOffer({ version, concurrency, tags, durable }: ServiceOffer): Uint8Array {
  return encodeAdvert([version, concurrency, tags, durable])
}

export function encodeLoad(
  sequence: number,
  inflight: number,
  status: unknown,
  stats: ReadonlyMap<string, ServiceStats> = noStats,
  entities: AdvertisedEntities = [],
): Uint8Array {
  if (entities.length > 0) return encodeAdvert([sequence, inflight, status, statsToAdvert(stats), entities])
  return encodeAdvert([sequence, inflight, status, ...(stats.size === 0 ? [] : [statsToAdvert(stats)])])
}

function encodeAdvert(fields: readonly unknown[]): Uint8Array {
  return Uint8Array.from(encodeValue(fields, maxAdvertBytes))
}

/** Decodes the fields of an advertisement. Returns undefined if it is malformed. */
export function readAdvert(value: Uint8Array): readonly unknown[] | undefined {
  try {
    const fields = value.length <= maxAdvertBytes ? decodeValue(value) : undefined
    return Array.isArray(fields) ? fields : undefined
  } catch {
    return undefined
  }
}

/** Parses the fields of a service advertisement. Returns undefined if they are malformed. */
export function readOffer(fields: readonly unknown[] | undefined): ServiceOffer | undefined {
  if (fields === undefined) return undefined
  const [version, concurrency, tags, durable] = fields
  if (!Number.isSafeInteger(concurrency) || (concurrency as number) < 1 || !Array.isArray(tags)) return undefined
  return {
    version: typeof version === 'string' ? version : undefined,
    concurrency: concurrency as number,
    tags: tags.filter((tag) => typeof tag === 'string'),
    durable: durable === true,
  }
}
