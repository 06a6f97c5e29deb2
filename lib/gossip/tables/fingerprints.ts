import { Column } from '../state/columns.js'
import { Malformed, type Reader } from '../wire/bytes.js'
import type { Steps } from '../../common/pure/slices.js'
import { mixSigned } from './checksums.js'

/**
 * The encoded size of one item in a table repair request: the hash of a key, and the hash (fingerprint) of its entry.
 */
const pairBytes = 8
const pairsPerStep = 8

/**
 * The table entries that a peer requesting a repair already has, each identified by a pair of hashes: of its key, and
 * of its write (the fingerprint). They are stored in a hash table with linear probing, because filling a Map with that
 * many entries would block the event loop.
 */
export class FingerprintSet {
  /**
   * The hash table, with two cells per slot: a key hash and a fingerprint. Two zeros mark a free slot, so the pair (0,
   * 0) can't be stored.
   */
  readonly #cells: Column
  readonly #mask: number
  readonly #seed: number
  readonly #request: Reader

  /**
   * Creates a set for the pairs in the rest of `request`, which must not be modified until `read` has finished. Throws
   * `Malformed`.
   *
   * @param seed the hash seed, which keeps senders from choosing colliding pairs. It doesn't affect any result.
   */
  constructor(request: Reader, seed: number) {
    if (request.left % pairBytes !== 0) throw new Malformed('truncated list of fingerprints')
    let slots = 1
    while (slots < 1 + (1.5 * request.left) / pairBytes) slots *= 2
    this.#cells = new Column(2 * slots)
    this.#mask = 2 * slots - 2
    this.#seed = seed
    this.#request = request
  }

  /** Reads the hash pairs from the request into the set, yielding regularly so that the event loop isn't blocked. */
  *read(): Steps {
    const request = this.#request
    for (let count = 0; request.left > 0; count++) {
      const keyHash = request.u32() | 0
      const fingerprint = request.u32() | 0
      const at = this.#findSlot(keyHash, fingerprint)
      this.#cells.set(at, keyHash)
      this.#cells.set(at + 1, fingerprint)
      if (count % pairsPerStep === pairsPerStep - 1) yield
    }
  }

  has(keyHash: number, fingerprint: number): boolean {
    return !this.#isFree(this.#findSlot(keyHash, fingerprint))
  }

  /** Returns the index of the slot that contains a pair, or of the free slot where it would be inserted. */
  #findSlot(keyHash: number, fingerprint: number): number {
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
