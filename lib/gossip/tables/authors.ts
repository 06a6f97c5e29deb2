import { hash32 } from '../../common/pure/hash.js'
import { ProofChecker } from '../signing/log-signature.js'
import type { SignatureProvider } from '../signing/signature-provider.js'

/** The peer that made some writes. */
export class Author {
  readonly name: string
  readonly hash: number
  /** With certificates: what all its proofs begin with, and the peer from which its writes came. */
  readonly credential: Uint8Array | undefined
  readonly sender: string
  /** Its place among the {@link Authors}; 0 while no entry is its. */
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

  /** Whether the rest of a proof shows that this peer wrote a key and value. */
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

/** Numbers the authors of entries, so that a row holds a number. An author is kept only while an entry is its. */
export class Authors {
  readonly #byNumber: (Author | undefined)[] = [undefined]
  readonly #byId = new Map<string, Author>()
  readonly #free: number[] = []
  /** Authors that are equal to a numbered one. */
  readonly #duplicates = new WeakMap<Author, Author>()

  get size(): number {
    return this.#byId.size
  }

  at(number: number): Author {
    return this.#byNumber[number] as Author
  }

  /** Counts one more entry of an author, and returns its number. */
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
    given.number = this.#free.pop() ?? this.#byNumber.length
    this.#byNumber[given.number] = given
    this.#byId.set(id, given)
    return given
  }

  release(number: number): void {
    const author = this.at(number)
    if (--author.refCount > 0) return
    this.#byNumber[number] = undefined
    this.#byId.delete(author.id)
    this.#free.push(number)
    author.number = 0
  }
}
