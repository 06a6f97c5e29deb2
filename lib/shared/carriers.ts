import { grown } from '../gossip/columns.js'

interface Carrier {
  readonly name: string
  readonly number: number
  rowCount: number
}

/**
 * A column with the name of a peer in each row. Rows hold numbers, which the garbage collector need not copy. A name is
 * kept only while a row has it.
 */
export class Carriers {
  /** By row; 0: none. */
  #numbers = new Uint32Array(0)
  readonly #byNumber: (Carrier | undefined)[] = [undefined]
  readonly #byName = new Map<string, Carrier>()

  /** Number of different names. */
  get size(): number {
    return this.#byName.size
  }

  /** The name in a row that has one. */
  at(row: number): string {
    return (this.#byNumber[this.#numbers[row] as number] as Carrier).name
  }

  set(row: number, name: string): void {
    if (row >= this.#numbers.length) this.#numbers = grown(this.#numbers, row + 1)
    const carrier = this.#byName.get(name) ?? this.#add(name)
    carrier.rowCount++
    this.delete(row)
    this.#numbers[row] = carrier.number
  }

  #add(name: string): Carrier {
    const free = this.#byNumber.indexOf(undefined, 1)
    const carrier = { name, number: free < 0 ? this.#byNumber.length : free, rowCount: 0 }
    this.#byNumber[carrier.number] = carrier
    this.#byName.set(name, carrier)
    return carrier
  }

  delete(row: number): void {
    const carrier = this.#byNumber[this.#numbers[row] as number]
    if (carrier === undefined) return
    this.#numbers[row] = 0
    if (--carrier.rowCount > 0) return
    this.#byNumber[carrier.number] = undefined
    this.#byName.delete(carrier.name)
  }

  /** Numbers the rows again. `kept` has the former number of each; all other rows must be without a name. */
  renumber(kept: Uint32Array): void {
    this.#numbers = kept.map((former) => this.#numbers[former] as number)
  }
}
