/** The format of adverts: what a worker publishes of its services and its load. */
import { decodeValue, encodeValue } from '../../common/codec/values.js'
import { type ServiceStats, statsToAdvert } from '../stats.js'
import type { AdvertisedEntities } from './entity-stats.js'

/** What a worker advertises of a service. */
export interface Offer {
  readonly version: string | undefined
  readonly concurrency: number
  readonly tags: readonly string[]
  /** Whether the service consumes durable jobs as well. */
  readonly durable: boolean
}

/** Adverts are named `ws` and the service's name, or `wl` for the load. */
export const offerPrefix = 'ws'
export const loadAdvertName = 'wl'

/** Tags a worker that is still starting. It gets calls, which then wait, only while there is no other worker. */
export const startingTag = 'telepathine:starting'
/** Tags a starting worker that will consume durable jobs once it has started. */
export const durableLaterTag = 'telepathine:durable-later'

const maxAdvertBytes = 16_384

export const noStats: ReadonlyMap<string, ServiceStats> = new Map()

export function encodeOffer({ version, concurrency, tags, durable }: Offer): Uint8Array {
  return encodeAdvert([version, concurrency, tags, durable])
}

export function encodeLoad(
  stamp: number,
  inflight: number,
  status: unknown,
  stats: ReadonlyMap<string, ServiceStats> = noStats,
  entities: AdvertisedEntities = [],
): Uint8Array {
  if (entities.length > 0) return encodeAdvert([stamp, inflight, status, statsToAdvert(stats), entities])
  return encodeAdvert([stamp, inflight, status, ...(stats.size === 0 ? [] : [statsToAdvert(stats)])])
}

function encodeAdvert(fields: readonly unknown[]): Uint8Array {
  return Uint8Array.from(encodeValue(fields, maxAdvertBytes))
}

/** The fields of an advert; undefined when it is malformed. */
export function readAdvert(value: Uint8Array): readonly unknown[] | undefined {
  try {
    const fields = value.length <= maxAdvertBytes ? decodeValue(value) : undefined
    return Array.isArray(fields) ? fields : undefined
  } catch {
    return undefined
  }
}

/** The offer that an advert's fields describe; undefined when they are malformed. */
export function readOffer(fields: readonly unknown[] | undefined): Offer | undefined {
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
