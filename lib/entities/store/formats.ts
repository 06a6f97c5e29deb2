/**
 * The formats of the values that entities store in a queue. Each value is a MessagePack array that starts with the
 * format version.
 */
import { decodeWithoutCopying, encodeFields, toOwnedBytes } from '../../common/codec/values.js'
import { TelepathineError } from '../../common/errors.js'
import type { StoredState } from './store.js'

const formatVersion = 1

/** Returns the names of the key-value groups for one entity type. */
export function getGroupNames(type: string) {
  return {
    /** A single value that distinguishes this queue from others. All entity types share it. */
    identity: 'entities',
    /** The leases, by ID. */
    leases: `entities/${type}/leases`,
    /** The owner of each shard. These records are never removed, so that fencing tokens keep increasing. */
    owners: `entities/${type}/owners`,
    /** The state of each entity, by key. */
    states: `entities/${type}/states`,
    /**
     * A marker for each shard that has at least one entity with `keepOpen()` in effect. Outdated markers can remain.
     */
    keptShards: `entities/${type}/kept`,
    /** For one shard, a marker for each key whose entity has `keepOpen()` in effect. Outdated markers can remain. */
    kept: (shard: number) => `entities/${type}/kept/${shard}`,
  } as const
}

export interface LeaseValue {
  readonly peer: string
  /** The host's ID, which is the same for all leases from one run of that host. */
  readonly host: string
  readonly leaseMs: number
  readonly waitsForLease: boolean
  /** Distinguishes a queue directory from copies of it; see `lib/queue/identity.ts`. */
  readonly place: string
  /** Identifies where the lease holder listens; see `lib/work/listener-id.ts`. Empty if the stored lease lacks it. */
  readonly site: string
  /** The incarnation of the peer that holds the lease. */
  readonly incarnation: number
  /**
   * How the holder avoids stale reads if its lease is revoked before it expires:
   *
   * - The ID of its process in the queue, if the lease may be revoked only once that process is gone.
   * - {@link confirmsReads}, if the queue can't prove that.
   * - Undefined if the stored lease lacks this field, in which case the holder takes no precautions.
   */
  readonly processId: string | undefined
}

/** The `processId` of a lease whose holder checks that the lease still exists before it responds to a read. */
export const confirmsReads = ''

export interface OwnerValue {
  readonly token: number
  /** The ID of the owner's lease, or undefined while the shard has no owner. */
  readonly lease: string | undefined
}

export interface StateValue {
  /** The fencing token of the owner that wrote the state. */
  readonly token: number
  /** Undefined in the placeholder that is written before a key's first state. */
  readonly state: StoredState | undefined
}

export function encodeString(text = ''): Uint8Array {
  return encode(text)
}

export function decodeString(bytes: Uint8Array): string {
  return decode<[string]>(bytes)[0]
}

/**
 * Encodes a lease. Release 1.9.0 reads `waitsForLease` from the fourth field, which is always set because that release
 * would otherwise revoke the lease on a refused connection alone.
 */
export function encodeLease(lease: LeaseValue): Uint8Array {
  const { peer, host, leaseMs, waitsForLease, place, site, incarnation, processId } = lease
  return encode(peer, host, leaseMs, true, place, site, incarnation, waitsForLease, processId)
}

/**
 * Decodes a lease. A stored lease may have only four fields, in which case the incarnation is parsed from the host ID,
 * where it follows the peer name.
 */
export function decodeLease(bytes: Uint8Array): LeaseValue {
  const [peer, host, leaseMs, waits, ...optional] =
    decode<[string, string, number, boolean, string?, string?, number?, boolean?, string?]>(bytes)
  const [place = '', site = '', incarnation = Number(host.split(' ')[1]), waitsForLease = waits, processId] = optional
  return { peer, host, leaseMs, waitsForLease, place, site, incarnation, processId }
}

export function encodeOwner({ token, lease }: OwnerValue): Uint8Array {
  return encode(token, lease)
}

export function decodeOwner(bytes: Uint8Array): OwnerValue {
  const [token, lease] = decode<[number, string | undefined]>(bytes)
  return { token, lease }
}

export function encodeState({ token, state }: StateValue): Uint8Array {
  return state === undefined ? encode(token) : encode(token, state.version, state.isKept, state.bytes)
}

export function decodeState(value: Uint8Array): StateValue {
  const [token, version, isKept, bytes] = decode<[number, number, boolean, Uint8Array | undefined]>(value)
  return { token, state: bytes && { version, isKept, bytes: new Uint8Array(bytes) } }
}

function encode(...fields: (string | number | boolean | Uint8Array | undefined)[]): Uint8Array {
  return toOwnedBytes(encodeFields([formatVersion, ...fields], Infinity))
}

/** @throws TelepathineError `ERR_VALUE` */
function decode<Fields extends unknown[]>(bytes: Uint8Array): Fields {
  const fields = decodeWithoutCopying(bytes)
  if (Array.isArray(fields) && fields[0] === formatVersion) return fields.slice(1) as Fields
  throw new TelepathineError(
    'ERR_VALUE',
    'the queue contains a value written by a later release of telepathine: upgrade this peer',
  )
}
