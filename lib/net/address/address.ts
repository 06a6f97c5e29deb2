import { isIPv4 } from 'node:net'
import ipaddr from 'ipaddr.js'
import { describeValue, redactAndTruncate, invalidArgument } from '../../common/arguments.js'
import { TelepathineError } from '../../common/errors.js'
import { redactAddress, registerSecretsInHost } from '../../common/secrets.js'

/** The address of a socket. */
export interface Address {
  /** The host in canonical form: an IPv4 or IPv6 literal without brackets, or a lowercase DNS name. */
  readonly host: string
  /** 0 to 65535. Port 0 lets the system choose. */
  readonly port: number
}

/**
 * Parses `host:port`, `:port` (127.0.0.1) or `[v6]:port`.
 * @param minPort the lowest port allowed: 0 for binding, or 1 for dialing
 * @throws TelepathineError `ERR_ADDRESS`
 */
export function parseAddress(text: unknown, minPort: 0 | 1 = 0): Address {
  const parts = typeof text === 'string' ? /^(?:\[([^[\]]+)\]|([^:[\]]*)):(0|[1-9]\d{0,4})$/.exec(text) : null
  const port = Number(parts?.[3])
  const host = parts?.[1] === undefined ? parseNameOrIPv4(parts?.[2] || '127.0.0.1') : parseIPv6(parts[1])
  if (parts === null || host === undefined || port < minPort || port > 65_535) {
    throw invalidAddressError('address', `host:port, :port or [v6]:port with a port from ${minPort} to 65535`, text)
  }
  return { host, port }
}

/**
 * Converts a string of digits to a number, because ports often come from the environment. Other values are returned
 * unchanged.
 */
export function coercePort(given: unknown): unknown {
  return typeof given === 'string' && /^\d+$/.test(given) ? Number(given) : given
}

/**
 * Validates a port to listen on, and returns it as a number.
 *
 * @throws TelepathineError `ERR_PORT`
 */
export function parsePort(given: unknown): number {
  const port = coercePort(given)
  if (typeof port === 'number' && Number.isInteger(port) && port >= 0 && port <= 65_535) return port
  throw invalidArgument('port', given, 'an integer from 0 to 65535', 'ERR_PORT')
}

/** Formats an address with a canonical host: `127.0.0.1:9000`, `[::1]:9000`. */
export function formatAddress(host: string, port: number): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
}

/**
 * Parses a host into its canonical form: `FE80::0:1` and `[fe80::1]` become `fe80::1`, `Example.com` becomes
 * `example.com`, and an IPv4-mapped IPv6 address becomes IPv4.
 * @throws TelepathineError `ERR_ADDRESS`
 */
export function parseHost(text: unknown): string {
  const host =
    typeof text === 'string' ? (parseIPv6(text.replace(/^\[(.*)\]$/, '$1')) ?? parseNameOrIPv4(text)) : undefined
  if (host === undefined) throw invalidAddressError('host', 'an IPv4 or IPv6 address or a DNS name', text)
  return host
}

/**
 * Returns a socket's remote host, given the address that the OS reports. It accepts any string, because a link-local
 * address ends with an interface name, which can contain almost any character.
 */
export function remoteHost(reported = '0.0.0.0'): string {
  return reported[0] === ':' ? reported.replace(/^::ffff:(?=[\d.]+$)/i, '') : reported
}

/** Returns 4 or 6 for an IP address, 0 for a DNS name. Expects a canonical host. */
export function ipFamily(host: string): 0 | 4 | 6 {
  if (host.includes(':')) return 6
  return isIPv4(host) ? 4 : 0
}

/** Whether a host is a loopback address or `localhost`. Expects a canonical host. */
export function isLoopback(host: string): boolean {
  if (isIPv4(host)) return host.startsWith('127.')
  return host === 'localhost' || host === '::1'
}

/** Whether the host of a peer's name or seed is a loopback address or `localhost`. */
export function hasLoopbackHost(address: string): boolean {
  return isLoopback(parseAddress(address).host)
}

/** Whether a canonical host is the wildcard address, which stands for all interfaces. */
export function isUnspecified(host: string): boolean {
  return host === '0.0.0.0' || host === '::'
}

/**
 * Returns a function that rewrites addresses before they are dialed. Entries map a host to a host, or `host:port` to
 * `host:port`, and the latter take precedence. Mappings aren't chained.
 * @throws TelepathineError `ERR_ADDRESS` for a malformed entry, or one that maps a host to `host:port` or vice versa
 */
export function createAddressMapper(table: Readonly<Record<string, string>>): (address: Address) => Address {
  const hosts = new Map<string, string>()
  const addresses = new Map<string, Address>()
  for (const [from, to] of Object.entries(table)) {
    if (isHost(from)) {
      hosts.set(parseHost(from), parseHost(to))
    } else {
      const { host, port } = parseAddress(from, 1)
      addresses.set(formatAddress(host, port), parseAddress(to, 1))
    }
  }
  return (address) => {
    if (addresses.size === 0 && hosts.size === 0) return address
    const whole = addresses.get(formatAddress(address.host, address.port))
    if (whole !== undefined) return whole
    const host = hosts.get(address.host)
    return host === undefined ? address : { host, port: address.port }
  }
}

function isHost(text: string): boolean {
  return parseIPv6(text.replace(/^\[(.*)\]$/, '$1')) !== undefined || parseNameOrIPv4(text) !== undefined
}

/**
 * Matches the zone ID at the end of a link-local IPv6 address, which is an interface name (`eth0.100`, `br-4f2a`) or
 * number.
 */
const zonePattern = /%[\w.@+-]{1,64}$/

function parseIPv6(text: string): string | undefined {
  const zone = zonePattern.exec(text)?.[0] ?? ''
  const literal = text.slice(0, text.length - zone.length)
  if (literal.includes('%') || !ipaddr.IPv6.isValid(literal)) return undefined
  const address = ipaddr.IPv6.parse(literal)
  return address.isIPv4MappedAddress() ? address.toIPv4Address().toString() : address.toRFC5952String() + zone
}

/**
 * Returns the canonical form of a DNS name or IPv4 address, or undefined if it is invalid. As in the URL standard, a
 * name that ends with a number must be an IPv4 address, so `1.2.3` is invalid.
 */
function parseNameOrIPv4(text: string): string | undefined {
  if (isIPv4(text)) return text
  const name = text.toLowerCase().replace(/\.$/, '')
  const labels = name.split('.')
  const hasValidLabels = labels.every((label) => /^[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?$/.test(label))
  if (!hasValidLabels || name.length > 253) return undefined
  if (name !== text) registerSecretsInHost(text)
  return /^(\d+|0x[0-9a-f]*)$/.test(labels.at(-1) ?? '') ? undefined : name
}

function invalidAddressError(what: string, rule: string, value: unknown): TelepathineError {
  const got =
    typeof value === 'string' ? JSON.stringify(redactAndTruncate(redactAddress(value), 300)) : describeValue(value)
  return new TelepathineError('ERR_ADDRESS', `${what} must be ${rule}, got ${got}`)
}
