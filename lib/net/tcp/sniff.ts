/** The protocol of a connection, detected from its first bytes. */
export type SniffedProtocol = 'peer' | 'tls' | 'http' | 'unknown'

/**
 * The first bytes that a peer sends. The first byte is neither a letter nor a TLS record type, so it can't be mistaken
 * for HTTP or TLS. The last one is a line feed, to detect connections that convert line endings.
 */
export const preamble: Uint8Array = Uint8Array.of(0x89, ...Buffer.from('TELEPA\n'))

const httpMethodPrefixes = [
  'GET ',
  'HEAD ',
  'POST ',
  'PUT ',
  'DELETE ',
  'CONNECT ',
  'OPTIONS ',
  'TRACE ',
  'PATCH ',
  'PRI ',
]

/**
 * Detects a connection's protocol from its first bytes, or returns undefined if more are needed. Eight bytes are always
 * enough.
 */
export function sniffProtocol(bytes: Uint8Array): SniffedProtocol | undefined {
  const first = Buffer.from(bytes.buffer, bytes.byteOffset, Math.min(bytes.length, preamble.length))
  if (first.length === 0) return undefined
  if (first.equals(preamble.subarray(0, first.length))) return first.length === preamble.length ? 'peer' : undefined
  if (first[0] === 0x16) {
    if (first.length === 1) return undefined
    return first[1] === 3 ? 'tls' : 'unknown'
  }
  const text = first.toString('latin1')
  if (httpMethodPrefixes.some((method) => text.startsWith(method))) return 'http'
  return httpMethodPrefixes.some((method) => method.startsWith(text)) ? undefined : 'unknown'
}

/**
 * Detects the protocol on a port that is shared with a user's server (see `PortServer`). `client` means that the
 * connection is for that server, which also handles invalid requests.
 *
 * @param isPeer checks whether a TLS ClientHello may be from a peer, and returns undefined if more bytes are needed
 */
export function sniffSharedPort(
  bytes: Uint8Array,
  isPeer: (hello: Uint8Array) => boolean | undefined,
): SniffedProtocol | 'client' | undefined {
  const protocol = sniffProtocol(bytes)
  if (protocol === undefined || protocol === 'peer') return protocol
  if (protocol !== 'tls') return 'client'
  const isFromPeer = isPeer(bytes)
  return isFromPeer === undefined ? undefined : isFromPeer ? 'tls' : 'client'
}
