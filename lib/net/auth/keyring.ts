import { createSecretKey, hkdfSync, type KeyObject } from 'node:crypto'
import { trimSecret } from '../../common/disk/text-files.js'

/** The keys derived from one pre-shared network key. Logging this object doesn't reveal them. */
export interface NetworkKey {
  /** A 32-bit ID that identifies the key in datagrams without revealing it. */
  readonly id: number
  /** The key's ID in hexadecimal, used as its PSK identity in TLS. */
  readonly identity: string
  /** The AES-256-GCM key for datagrams. */
  readonly datagrams: KeyObject
  /** The external pre-shared key for TLS 1.3 connections. */
  readonly connections: KeyObject
}

/**
 * A cluster's pre-shared network keys. The first key is used to encrypt, and any of them can decrypt.
 *
 * The keys used on the wire are derived with HKDF, using their purpose and the cluster name, so two clusters that
 * accidentally share a key still can't communicate.
 *
 * Surrounding quotes, a byte order mark and trailing whitespace aren't part of a key.
 */
export class Keyring {
  readonly #cluster: string
  #keys: readonly NetworkKey[] = []

  /** @param keys one or more keys, each with enough entropy to withstand guessing */
  constructor(keys: readonly string[], cluster: string) {
    this.#cluster = cluster
    this.replace(keys)
  }

  /** Replaces all keys. The first key is used to encrypt, and any of them can decrypt. */
  replace(keys: readonly string[]): void {
    this.#keys = keys.map((key) => deriveKeys(trimSecret(key, 'network'), this.#cluster))
  }

  /** The key used for encryption. */
  get first(): NetworkKey {
    return this.#keys[0] as NetworkKey
  }

  /** Looks up a key by its ID. */
  find(id: number): NetworkKey | undefined {
    return this.#keys.find((key) => key.id === id)
  }

  /** Looks up a key by its PSK identity. */
  identified(identity: string): NetworkKey | undefined {
    return this.#keys.find((key) => key.identity === identity)
  }
}

const hkdfSalt = 'telepathine network key, version 1'

function deriveKeys(key: string, cluster: string): NetworkKey {
  const bytesFor = (purpose: string, length: number): Buffer =>
    Buffer.from(hkdfSync('sha256', key, hkdfSalt, `${purpose}\0${cluster}`, length))
  const id = bytesFor('id', 4)
  return {
    id: id.readUInt32BE(),
    identity: id.toString('hex'),
    datagrams: createSecretKey(bytesFor('datagrams', 32)),
    connections: createSecretKey(bytesFor('connections', 32)),
  }
}
