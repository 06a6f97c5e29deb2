import { createCipheriv, createDecipheriv, hkdfSync, randomBytes } from 'node:crypto'

/** The announcement that a server sends to the multicast group. */
export interface Beacon {
  /** The cluster's name. Servers connect only to others in the same cluster. */
  readonly cluster: string
  /** The server's port. Its host is taken from the datagram's source address. */
  readonly port: number
  /** A unique ID for this run of the server. */
  readonly session: string
}

/** Maximum size of a beacon, in bytes. Larger datagrams are ignored. */
const maxBeaconBytes = 1_024
const plainMagic = Buffer.from('NCB0')
const encryptedMagic = Buffer.from('NCB1')
const nonceBytes = 12
const tagBytes = 16

/**
 * Encodes and decodes beacons:
 *
 * ```
 * "NCB0" | JSON
 * "NCB1" | nonce (12) | AES-256-GCM of the JSON, the first four bytes as associated data | tag (16)
 * ```
 *
 * If network keys are configured, only the encrypted form is sent and accepted. The first key encrypts, and any key can
 * decrypt. The AES keys are derived with HKDF-SHA-256 (RFC 5869), using a dedicated label. Replaying a beacon is
 * harmless, because it only triggers a connection attempt, which also requires the key.
 */
export class BeaconCodec {
  readonly #keys: readonly Buffer[]

  constructor(network: string | readonly string[] | undefined) {
    const secrets = network === undefined ? [] : typeof network === 'string' ? [network] : network
    const label = 'telepathine netcluster beacon'
    this.#keys = secrets.map((secret) => Buffer.from(hkdfSync('sha256', secret, '', label, 32)))
  }

  encode(beacon: Beacon): Buffer {
    const json = Buffer.from(JSON.stringify(beacon))
    const [key] = this.#keys
    if (key === undefined) return Buffer.concat([plainMagic, json])
    const nonce = randomBytes(nonceBytes)
    const cipher = createCipheriv('aes-256-gcm', key, nonce).setAAD(encryptedMagic)
    return Buffer.concat([encryptedMagic, nonce, cipher.update(json), cipher.final(), cipher.getAuthTag()])
  }

  /** Returns undefined if the bytes aren't a valid beacon, or aren't encrypted with one of the keys. */
  decode(bytes: Uint8Array): Beacon | undefined {
    if (bytes.length > maxBeaconBytes) return undefined
    const magic = this.#keys.length === 0 ? plainMagic : encryptedMagic
    if (!magic.equals(bytes.subarray(0, magic.length))) return undefined
    const body = bytes.subarray(magic.length)
    if (this.#keys.length === 0) return parseBeacon(body)
    for (const key of this.#keys) {
      const json = decrypt(key, body)
      if (json !== undefined) return parseBeacon(json)
    }
    return undefined
  }
}

function decrypt(key: Buffer, body: Uint8Array): Uint8Array | undefined {
  if (body.length < nonceBytes + tagBytes) return undefined
  const decipher = createDecipheriv('aes-256-gcm', key, body.subarray(0, nonceBytes)).setAAD(encryptedMagic)
  decipher.setAuthTag(body.subarray(-tagBytes))
  try {
    return Buffer.concat([decipher.update(body.subarray(nonceBytes, -tagBytes)), decipher.final()])
  } catch {
    return undefined
  }
}

function parseBeacon(json: Uint8Array): Beacon | undefined {
  try {
    const { cluster, port, session } = JSON.parse(Buffer.from(json).toString()) as Record<string, unknown>
    const isPort = Number.isInteger(port) && Number(port) >= 1 && Number(port) <= 65_535
    if (typeof cluster !== 'string' || !isPort || typeof session !== 'string') return undefined
    return { cluster, port: Number(port), session }
  } catch {
    return undefined
  }
}
