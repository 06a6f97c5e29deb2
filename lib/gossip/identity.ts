import { hash32, mix32 } from '../common/pure/hash.js'
import { thresholdHits, thresholds } from '../common/pure/thresholds.js'

/**
 * One incarnation of a peer. The name is the address that other peers dial. The incarnation increases with every start,
 * and the highest one is current.
 */
export interface Identity {
  readonly name: string
  readonly incarnation: number
  /** 48-bit hash of name and incarnation, used in digests. */
  readonly id: number
  /** The name's position on each of the two rings, from 0 to 2^32 - 1. */
  readonly positions: readonly [number, number]
}

/**
 * Caches the identities of members by name, so that all peers in a process share one object for each. Cleared when
 * full.
 */
const cache = new Map<string, Identity>()

export function getIdentity(name: string, incarnation: number): Identity {
  const before = cache.get(name)
  return before?.incarnation === incarnation ? before : createIdentity(name, incarnation)
}

/**
 * Makes {@link getIdentity} return this object. Use it only for members, because other names would never be removed.
 */
export function cacheIdentity(identity: Identity): void {
  if (cache.size >= thresholds.maxIdentities && !cache.has(identity.name)) {
    thresholdHits.maxIdentities++
    cache.clear()
  }
  cache.set(identity.name, identity)
}

/** Undoes {@link cacheIdentity} for a member that has been forgotten or replaced. */
export function uncacheIdentity({ name, incarnation }: Identity): void {
  if (cache.get(name)?.incarnation === incarnation) cache.delete(name)
}

function createIdentity(name: string, incarnation: number): Identity {
  const low = hash32(name, 2)
  const high = Math.floor(incarnation / 0x1_0000_0000) >>> 0
  const folded = mix32(low ^ mix32(incarnation >>> 0) ^ mix32(high + 0x9e3779b9))
  const id = (hash32(name, 3) & 0xffff) * 0x1_0000_0000 + folded
  return { name, incarnation, id, positions: [hash32(name, 0), hash32(name, 1)] }
}

const maxNameBytes = 300
const octetPattern = '(?:25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)'
const dnsLabel = '[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?'
/**
 * Matches an IPv4 address or a DNS name. A DNS name's last label can't be numeric, or it would be parsed as an address.
 */
const host = `${octetPattern}(?:\\.${octetPattern}){3}|(?:${dnsLabel}\\.)*(?!(?:\\d+|0x[0-9a-f]*):)${dnsLabel}`
/** Matches `host:port`. An IPv6 zone must be a number, because interface names mean nothing on other machines. */
const namePattern = new RegExp(`^(?:\\[([0-9a-f:]+)(?:%[0-9a-f]+)?\\]|(${host})):(\\d{1,5})$`, 'i')

/**
 * Whether a name from the network is a valid address. Other modules parse names without checks, so this must not accept
 * anything that `parseAddress` rejects.
 */
export function isPeerName(name: string): boolean {
  if (cache.has(name)) return true
  const [, v6, dns = '', port] = (name.length <= maxNameBytes && namePattern.exec(name)) || []
  return port !== undefined && Number(port) <= 65_535 && !/^0\d/.test(port) && dns.length <= 253 && isIPv6(v6 ?? '::')
}

/** Whether a string is an IPv6 address: eight groups, or fewer with a single `::`. */
function isIPv6(text: string): boolean {
  const parts = text.split('::')
  const groups = parts.flatMap((part) => (part === '' ? [] : part.split(':')))
  const isWhole = parts.length === 1 ? groups.length === 8 : parts.length === 2 && groups.length < 8
  return isWhole && groups.every((group) => /^[0-9a-f]{1,4}$/i.test(group))
}

export { maxNameBytes }
