/** The size of a TLS record header, which holds the type, version and length. */
const recordHeaderBytes = 5
/** Maximum size of a TLS record, including its header (RFC 8446, 5.2). */
const maxRecordBytes = recordHeaderBytes + 16_384 + 256
const pskExtensionType = 41

/**
 * Returns whether a TLS ClientHello offers a network key as its pre-shared key (PSK), as peers do, or undefined if more
 * bytes are needed.
 *
 * A network key's PSK identity is eight hexadecimal digits (see `keyring.ts`). Other clients use PSK identities only
 * for session tickets, and those are longer.
 */
export function offersNetworkKey(bytes: Uint8Array): boolean | undefined {
  const record = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
  if (record.length < recordHeaderBytes) return undefined
  const end = recordHeaderBytes + record.readUInt16BE(3)
  if (end > maxRecordBytes) return false
  if (record.length < end) return undefined
  try {
    return parsePskIdentities(record.subarray(recordHeaderBytes, end)).some((identity) =>
      /^[0-9a-f]{8}$/.test(identity),
    )
  } catch (error) {
    // A length field points past the end of the message. Leave it to the TLS server to respond appropriately.
    if (error instanceof RangeError) return false
    throw error
  }
}

/** Returns the PSK identities in a ClientHello (RFC 8446, 4.1.2 and 4.2.11). */
function parsePskIdentities(message: Buffer): string[] {
  /** Returns the offset after a field that has a length prefix of `width` bytes. */
  const skip = (at: number, width: number): number => at + width + message.readUIntBE(at, width)
  // Skip the message type and length, version and random value, then the session ID, cipher suites and compression
  // methods.
  let at = skip(skip(skip(4 + 2 + 32, 1), 2), 1) + 2
  while (message.readUInt16BE(at) !== pskExtensionType) at = skip(at + 2, 2)
  const identities: string[] = []
  at += 6
  const end = at + message.readUInt16BE(at - 2)
  while (at < end) {
    const next = skip(at, 2)
    identities.push(message.toString('latin1', at + 2, next))
    // Skip the ticket age that follows each identity.
    at = next + 4
  }
  return identities
}
