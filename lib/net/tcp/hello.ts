import type { RejectionReason } from '../../common/pure/rejection-cause.js'
import { versions } from '../../gossip/capabilities.js'
import { headerBytes } from './frame.js'
import { formatAddress, parseAddress } from '../address/address.js'
import { preamble } from './sniff.js'

const protocolVersion = versions.hello[1]

/** Largest hello accepted, in bytes. */
export const helloBytesMax = 2_048

/**
 * The first frame in each direction of a connection.
 *
 *     u8 version, 8 bytes instance, u32 serial, u16 length and cluster, u16 length and name, u8 compress
 *
 * Later releases may append fields, and receivers ignore those they don't know. Up to 1.8.0, it ended with the name.
 */
export interface Hello {
  /** Identifies the sender's open sockets: random, 16 hexadecimal digits. */
  readonly instance: string
  /** Increases with every hello of the instance; 32 bits. */
  readonly serial: number
  readonly cluster: string
  /** The address that other peers dial. */
  readonly name: string
  /** The sender's `compress` option. It is `false` for releases that don't support compression. */
  readonly compress?: boolean | undefined
}

/** The values of `compress`, indexed by their byte. A missing or unknown byte is treated as `false`. */
const compressValues = [false, undefined, true]

/** Encodes the first bytes of a connection: the preamble, and the hello as a frame. */
export function encodeHello(hello: Hello): Uint8Array {
  const cluster = Buffer.from(hello.cluster)
  const name = Buffer.from(hello.name)
  const bytes = Buffer.alloc(preamble.length + headerBytes + 18 + cluster.length + name.length)
  bytes.set(preamble)
  let at = bytes.writeUInt32BE(bytes.length - preamble.length - headerBytes, preamble.length)
  at = bytes.writeUInt8(protocolVersion, at)
  at += bytes.write(hello.instance, at, 'hex')
  at = bytes.writeUInt32BE(hello.serial, at)
  at = bytes.writeUInt16BE(cluster.length, at)
  at += cluster.copy(bytes, at)
  at = bytes.writeUInt16BE(name.length, at)
  at += name.copy(bytes, at)
  bytes.writeUInt8(compressValues.indexOf(hello.compress), at)
  return bytes
}

/** Decodes the frame with the peer's hello, or returns the reason if it is invalid. Never throws. */
export function decodeHello(frame: Uint8Array): Hello | RejectionReason {
  const bytes = Buffer.from(frame.buffer, frame.byteOffset, frame.byteLength)
  if (bytes[0] !== protocolVersion) {
    return { cause: 'cluster', reason: `protocol version ${bytes[0] ?? 'missing'}, not ${protocolVersion}` }
  }
  try {
    const nameAt = 15 + bytes.readUInt16BE(13)
    const end = nameAt + 2 + bytes.readUInt16BE(nameAt)
    if (end > bytes.length) return malformed
    const name = utf8.decode(bytes.subarray(nameAt + 2, end))
    const address = parseAddress(name, 1)
    if (formatAddress(address.host, address.port) !== name) return { ...malformed, reason: 'malformed name in hello' }
    const compress = bytes[end] ?? 0
    return {
      instance: bytes.toString('hex', 1, 9),
      serial: bytes.readUInt32BE(9),
      cluster: utf8.decode(bytes.subarray(15, nameAt)),
      name,
      compress: compress < compressValues.length && compressValues[compress],
    }
  } catch {
    return malformed
  }
}

const malformed: RejectionReason = { cause: 'malformed', reason: 'malformed hello' }
const utf8 = new TextDecoder('utf-8', { fatal: true })
