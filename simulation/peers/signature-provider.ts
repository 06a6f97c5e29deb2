import { type BorrowedBytes, asTransientBytes } from '../../lib/common/pure/borrowed.js'
import {
  hashBytes,
  saltBytes,
  type SignatureProvider,
  type Signer,
  type Verifier,
} from '../../lib/gossip/signing/signature-provider.js'
import { mix32, updateChecksum, initialChecksum } from '../../lib/common/pure/hash.js'

const encoder = new TextEncoder()
const decoder = new TextDecoder()
const emptyBytes = new Uint8Array(0)

/**
 * Fast, deterministic signatures for simulated peers. Like real signatures they differ between signers, but they can be
 * forged.
 */
export class VirtualSignatureProvider implements SignatureProvider {
  readonly #name: string
  #saltCount = 0

  constructor(name: string) {
    this.#name = name
  }

  signer(): Signer {
    const certificate = encoder.encode(this.#name)
    return { certificate, sign: (statement) => this.hash(certificate, statement) }
  }

  trust(certificate: Uint8Array, name: string): Verifier | undefined {
    if (decoder.decode(certificate) !== name) return undefined
    const expected = encoder.encode(name)
    return (statement, signature) => String(this.hash(expected, statement)) === String(signature)
  }

  hash(head: BorrowedBytes, rest: Uint8Array): Uint8Array {
    const hash = new Uint8Array(hashBytes)
    const view = new DataView(hash.buffer)
    for (let at = 0; at < hashBytes; at += 4) {
      view.setUint32(
        at,
        mix32(updateChecksum(updateChecksum(mix32(initialChecksum + at), asTransientBytes(head)), rest)),
      )
    }
    return hash
  }

  salt(): Uint8Array {
    const salt = encoder.encode(`${this.#name} ${++this.#saltCount}`)
    return this.hash(salt, emptyBytes).slice(0, saltBytes)
  }
}
