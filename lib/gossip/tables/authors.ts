import { hash32 } from '../../common/pure/hash.js'
import { ProofChecker } from '../signing/log-signature.js'
import type { SignatureProvider } from '../signing/signature-provider.js'

/** The peer that made a write to a table. */
export class Author {
  readonly name: string
  readonly hash: number
  /**
   * With certificates, `credential` contains the author's incarnation and certificate, and is the common prefix of the
   * author's proofs of authorship. `sender` is the peer that the author's writes were received from.
   */
  readonly credential: Uint8Array | undefined
  readonly sender: string
  /** The author's index in {@link Authors}, or 0 while no entry refers to it. */
  number = 0
  refCount = 0
  #checker: ProofChecker | undefined

  constructor(name: string, sender = name, credential?: Uint8Array) {
    this.name = name
    this.hash = hash32(name, 5) | 0
    this.sender = sender
    this.credential = credential
  }

  get id(): string {
    return `${this.name} ${this.sender} ${this.credential?.join() ?? ''}`
  }

  /** Whether a proof shows that this author wrote a key and value. `proof` excludes the author's `credential`. */
  verifyWrite(
    provider: SignatureProvider,
    cluster: string,
    proof: Uint8Array,
    key: string,
    value: Uint8Array,
  ): boolean {
    if (this.credential === undefined) return false
    this.#checker ??= new ProofChecker(provider, { cluster, name: this.name }, this.credential)
    return this.#checker.verify(proof, key, value)
  }
}

/**
 * Assigns a number to each author, so that a row only has to store that number. An author is kept only while an entry
 * refers to it.
 */
export class Authors {
  readonly #byNumber: (Author | undefined)[] = [undefined]
  readonly #byId = new Map<string, Author>()
  readonly #freeNumbers: number[] = []
  /**
   * If several `Author` objects are equal, only one of them is assigned a number. This maps each of the others to that
   * one.
   */
  readonly #duplicates = new WeakMap<Author, Author>()

  get size(): number {
    return this.#byId.size
  }

  at(number: number): Author {
    return this.#byNumber[number] as Author
  }

  /** Increments an author's reference count, and returns its number. */
  retain(given: Author): number {
    let author = given.number > 0 ? given : (this.#duplicates.get(given) ?? given)
    if (author.number === 0) author = this.#add(given)
    author.refCount++
    return author.number
  }

  #add(given: Author): Author {
    const { id } = given
    const equal = this.#byId.get(id)
    if (equal !== undefined) {
      this.#duplicates.set(given, equal)
      return equal
    }
    given.number = this.#freeNumbers.pop() ?? this.#byNumber.length
    this.#byNumber[given.number] = given
    this.#byId.set(id, given)
    return given
  }

  release(number: number): void {
    const author = this.at(number)
    if (--author.refCount > 0) return
    this.#byNumber[number] = undefined
    this.#byId.delete(author.id)
    this.#freeNumbers.push(number)
    author.number = 0
  }
}
