import { createCipheriv, createDecipheriv, randomBytes } from 'node:crypto'
import type { RejectionReason } from '../../common/pure/rejection-code.js'
import { versions } from '../../gossip/capabilities.js'
import type { Keyring } from './keyring.js'
import { ReplayFilter } from './replay-filter.js'

/**
 * The format of encrypted datagrams, with AES-256-GCM:
 *
 * ```
 * 0      1        2       6        14       18                      end - 16
 * magic  version  key id  session  counter  time (6 bytes), message  tag
 * `---- associated data -´`---- nonce ----´ `----- encrypted ------´
 * ```
 *
 * A nonce must never repeat under one key. Each sender picks a random 64-bit session ID at startup and numbers its
 * datagrams, and picks a new session ID when the counter overflows. Random 96-bit nonces wouldn't be safe, because they
 * allow only 2^32 datagrams across all peers (NIST SP 800-38D), and a thousand peers send that many within a day.
 *
 * Receivers detect replays by session ID and counter. A receiver that has just started has no such history, so it
 * relies on the timestamp in the datagram.
 */
const magicByte = 0x73
const formatVersion = versions.datagrams[1]
const sessionOffset = 6
const counterOffset = 14
const bodyOffset = 18
const timeBytes = 6
const tagBytes = 16

/** Bytes that encryption adds to a datagram. */
export const encryptionOverheadBytes = bodyOffset + timeBytes + tagBytes

/**
 * The maximum difference between a datagram's timestamp and the local clock. A replay can succeed only within this
 * window.
 */
const maxClockSkewMs = 30_000

const maxCounter = 2 ** 32 - 1

/** Encrypts and authenticates the datagrams of a secured cluster. */
export class DatagramCipher {
  readonly #keyring: Keyring
  readonly #wallClock: () => number
  readonly #replayFilter: ReplayFilter
  #session = randomBytes(8)
  #counter = 0

  /** @param wall returns the Unix time in milliseconds */
  constructor(keyring: Keyring, wall: () => number = Date.now) {
    this.#keyring = keyring
    this.#wallClock = wall
    // Remember senders for twice `maxClockSkewMs`, because a timestamp is accepted up to that far in the past or the
    // future.
    this.#replayFilter = new ReplayFilter(2 * maxClockSkewMs, wall())
  }

  /** Encrypts the concatenation of `parts` into one datagram. */
  seal(parts: readonly Uint8Array[]): Buffer {
    const { id, datagrams } = this.#keyring.first
    const header = Buffer.allocUnsafe(bodyOffset + timeBytes)
    header[0] = magicByte
    header[1] = formatVersion
    header.writeUInt32BE(id, 2)
    header.set(this.#session, sessionOffset)
    header.writeUInt32BE(this.#nextCounter(), counterOffset)
    header.writeUIntBE(this.#wallClock(), bodyOffset, timeBytes)
    const cipher = createCipheriv('aes-256-gcm', datagrams, header.subarray(sessionOffset, bodyOffset))
    cipher.setAAD(header.subarray(0, sessionOffset))
    const body = cipher.update(Buffer.concat([header.subarray(bodyOffset), ...parts]))
    cipher.final()
    return Buffer.concat([header.subarray(0, bodyOffset), body, cipher.getAuthTag()])
  }

  /** Decrypts a datagram, or returns the reason for rejecting it. */
  open(bytes: Uint8Array): Uint8Array | RejectionReason {
    if (bytes.length < encryptionOverheadBytes || bytes[0] !== magicByte)
      return securityRejection('not encrypted with a network key')
    if (bytes[1] !== formatVersion) return securityRejection('encrypted with a different protocol version')
    const source = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
    const key = this.#keyring.find(source.readUInt32BE(2))
    if (key === undefined) return securityRejection('encrypted with another network key, or for another cluster')
    const nonce = source.subarray(sessionOffset, bodyOffset)
    const decipher = createDecipheriv('aes-256-gcm', key.datagrams, nonce, { authTagLength: tagBytes })
    decipher.setAAD(source.subarray(0, sessionOffset)).setAuthTag(source.subarray(-tagBytes))
    const body = decipher.update(source.subarray(bodyOffset, -tagBytes))
    try {
      decipher.final()
    } catch {
      return securityRejection('encrypted with a network key, but forged or corrupted')
    }
    const now = this.#wallClock()
    const ageMs = now - body.readUIntBE(0, timeBytes)
    if (Math.abs(ageMs) > maxClockSkewMs) {
      return { code: 'security:clock', reason: `replayed, or clocks differ: ${Math.round(Math.abs(ageMs) / 1_000)} s` }
    }
    const session = source.toString('latin1', sessionOffset, counterOffset)
    const isNew = this.#replayFilter.isNew(session, source.readUInt32BE(counterOffset), now)
    return isNew ? body.subarray(timeBytes) : { code: 'security:replay', reason: 'replayed' }
  }

  #nextCounter(): number {
    if (this.#counter === maxCounter) {
      this.#session = randomBytes(8)
      this.#counter = 0
    }
    return this.#counter++
  }
}

function securityRejection(reason: string): RejectionReason {
  return { code: 'security', reason }
}
