/** The values that entities store in a queue. Each is a list in MessagePack that begins with its format. */
import { decodeViews, encodeFields, toOwnedBytes } from '../../common/codec/values.js'
import { TelepathineError } from '../../common/errors.js'
import type { StoredState } from './store.js'

const formatVersion = 1

/** The groups of values of one type. */
export function getGroupNames(type: string) {
  return {
    /** One value for all types, which tells this queue from others. */
    identity: 'entities',
    /** The leases, by id. */
    leases: `entities/${type}/leases`,
    /** The owner of each shard. Never removed, so that tokens keep rising. */
    owners: `entities/${type}/owners`,
    /** The state of each key. */
    states: `entities/${type}/states`,
    /** A mark for each shard that has a key in `kept`. Outdated marks may remain. */
    keptShards: `entities/${type}/kept`,
    /** A mark for each key whose entity is kept open. Outdated marks may remain. */
    kept: (shard: number) => `entities/${type}/kept/${shard}`,
  } as const
}

export interface LeaseValue {
  readonly peer: string
  /** The id of the host, which all leases from one start of that host share. */
  readonly host: string
  readonly leaseMs: number
  readonly waitsForLease: boolean
  /** Differs between copies of a queue's folder; see `lib/queue/identity.ts`. */
  readonly place: string
  /** Where the holder listens; see `lib/work/listener-id.ts`. Empty in release 1.2.0. */
  readonly site: string
  /** The incarnation of the holder's peer. */
  readonly incarnation: number
}

export interface OwnerValue {
  readonly token: number
  /** Undefined while the shard is free. */
  readonly lease: string | undefined
}

export interface StateValue {
  /** The token of the owner that wrote the state. */
  readonly token: number
  /** Undefined in a placeholder, which precedes the first state. */
  readonly state: StoredState | undefined
}

export function encodeString(text = ''): Uint8Array {
  return encode(text)
}

export function decodeString(bytes: Uint8Array): string {
  return decode<[string]>(bytes)[0]
}

export function encodeLease({ peer, host, leaseMs, waitsForLease, place, site, incarnation }: LeaseValue): Uint8Array {
  return encode(peer, host, leaseMs, waitsForLease, place, site, incarnation)
}

/** Release 1.2.0 has the incarnation only in the id of the host, behind the name. */
export function decodeLease(bytes: Uint8Array): LeaseValue {
  const [peer, host, leaseMs, waitsForLease, place = '', site = '', incarnation = Number(host.split(' ')[1])] =
    decode<[string, string, number, boolean, string?, string?, number?]>(bytes)
  return { peer, host, leaseMs, waitsForLease, place, site, incarnation }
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
  const fields = decodeViews(bytes)
  if (Array.isArray(fields) && fields[0] === formatVersion) return fields.slice(1) as Fields
  throw new TelepathineError(
    'ERR_VALUE',
    'the queue contains a value written by a later release of telepathine: upgrade this peer',
  )
}
