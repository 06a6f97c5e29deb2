import { Column } from '../state/columns.js'
import { Malformed, type Reader } from '../wire/bytes.js'
import type { Steps } from '../../common/pure/slices.js'
import { mixSigned } from './checksums.js'

/** Size of a pair: the hash of a key, and the fingerprint of its entry. */
const pairBytes = 8
const pairsPerStep = 8

/**
 * The entries that the receiver of a repair holds, as a hash table with linear probing. Filling a Map with as many
 * entries would block the event loop.
 */
export class Fingerprints {
  /** Each slot holds the two numbers of a pair. Two zeros mark a free slot, so the pair (0, 0) cannot be stored. */
  readonly #cells: Column
  readonly #mask: number
  readonly #seed: number
  readonly #request: Reader

  /**
   * Takes the pairs up to the end of a request, which must not change until they are read. Throws `Malformed`.
   *
   * @param seed keeps senders from choosing pairs for the same slot; it changes no result
   */
  constructor(request: Reader, seed: number) {
    if (request.left % pairBytes !== 0) throw new Malformed('a list ends within a pair')
    let slots = 1
    while (slots < 1 + (1.5 * request.left) / pairBytes) slots *= 2
    this.#cells = new Column(2 * slots)
    this.#mask = 2 * slots - 2
    this.#seed = seed
    this.#request = request
  }

  /** Fills the table. */
  *read(): Steps {
    const request = this.#request
    for (let count = 0; request.left > 0; count++) {
      const keyHash = request.u32() | 0
      const fingerprint = request.u32() | 0
      const at = this.#find(keyHash, fingerprint)
      this.#cells.set(at, keyHash)
      this.#cells.set(at + 1, fingerprint)
      if (count % pairsPerStep === pairsPerStep - 1) yield
    }
  }

  has(keyHash: number, fingerprint: number): boolean {
    return !this.#isFree(this.#find(keyHash, fingerprint))
  }

  /** The first cell of a pair's slot, or of the free slot for it. */
  #find(keyHash: number, fingerprint: number): number {
    const cells = this.#cells
    let at = mixSigned(mixSigned(keyHash ^ this.#seed) + fingerprint) & this.#mask
    while (!this.#isFree(at) && ((cells.at(at) | 0) !== keyHash || (cells.at(at + 1) | 0) !== fingerprint)) {
      at = (at + 2) & this.#mask
    }
    return at
  }

  #isFree(at: number): boolean {
    return this.#cells.at(at) === 0 && this.#cells.at(at + 1) === 0
  }
}
