/** Entity statistics, and their encoding in a peer's load advertisement. */

/** Statistics for one entity type on one peer. */
export interface EntityStats {
  /** The number of open entities. */
  readonly open: number
  /** The number of calls waiting for their entity. */
  readonly waiting: number
  /** The number of local and remote listeners subscribed to this peer's entities. */
  readonly listeners: number
  /** The number of shards that this peer owns, out of 1,024. A shard is assigned when one of its keys is used. */
  readonly shards: number
}

/**
 * Each entity host serves an internal service whose name is this prefix followed by the entity type. It keeps serving
 * that name until it has handed off all its entities.
 */
export const entityServicePrefix = '\0entity '

/**
 * One tuple per entity type, containing the type name followed by the fields of {@link EntityStats} in declaration
 * order.
 */
export type AdvertisedEntities = readonly (readonly [type: string, ...counts: number[]])[]

/** The maximum number of entity types in one advertisement. */
const maxTypes = 64

export function entitiesToAdvert(types: ReadonlyMap<string, () => EntityStats>): AdvertisedEntities {
  return [...types].slice(0, maxTypes).map(([type, read]) => {
    const { open, waiting, listeners, shards } = read()
    return [type, open, waiting, listeners, shards]
  })
}

/**
 * Parses the entity statistics that another peer advertised, ignoring malformed entries. Returns undefined if it
 * advertised none.
 */
export function entitiesFromAdvert(advertised: unknown): ReadonlyMap<string, EntityStats> | undefined {
  if (!Array.isArray(advertised)) return undefined
  const types = new Map<string, EntityStats>()
  for (const each of advertised.slice(0, maxTypes)) {
    const [type, open, waiting, listeners, shards] = Array.isArray(each) ? (each as unknown[]) : []
    if (typeof type === 'string' && isCount(open) && isCount(waiting) && isCount(listeners) && isCount(shards)) {
      types.set(type, { open, waiting, listeners, shards })
    }
  }
  return types
}

function isCount(value: unknown): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 0
}
