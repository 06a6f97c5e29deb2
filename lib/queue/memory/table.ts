import type { KeyPart, Table, TableRange } from '../embedded/table.js'

interface Row {
  readonly key: KeyPart[]
  readonly value: unknown
}

/** Maximum number of rows in a block, so that an insertion moves only a few rows. */
const maxBlockRows = 256

/** A sorted in-memory table. Like a table on disk, it never shares buffers with its callers. */
export class MemoryTable implements Table {
  /** Sorted rows in blocks, none of which is empty. */
  readonly #blocks: Row[][] = []

  get(key: KeyPart[]): unknown {
    const [block, at] = this.#findPosition(key)
    const row = this.#blocks[block]?.[at]
    return row !== undefined && compareKeys(row.key, key) === 0 ? cloneValue(row.value) : undefined
  }

  put(key: KeyPart[], value: unknown): void {
    const [block, at] = this.#findPosition(key)
    const rows = (this.#blocks[block] ??= [])
    rows.splice(at, hasKeyAt(rows, at, key) ? 1 : 0, { key, value: cloneValue(value) })
    if (rows.length > maxBlockRows) this.#blocks.splice(block + 1, 0, rows.splice(maxBlockRows / 2))
  }

  remove(key: KeyPart[]): void {
    const [block, at] = this.#findPosition(key)
    const rows = this.#blocks[block]
    if (rows === undefined || !hasKeyAt(rows, at, key)) return
    rows.splice(at, 1)
    if (rows.length === 0) this.#blocks.splice(block, 1)
  }

  *getRange({ start, end, limit = Infinity, reverse = false }: TableRange): Iterable<Row> {
    let left = limit
    for (const { key, value } of reverse ? this.#descendFrom(start) : this.#ascendFrom(start)) {
      if (left-- <= 0 || (reverse ? compareKeys(end, key) : compareKeys(key, end)) >= 0) return
      yield { key, value: cloneValue(value) }
    }
  }

  *#ascendFrom(start: KeyPart[]): Iterable<Row> {
    for (let [block, at] = this.#findPosition(start); block < this.#blocks.length; block++, at = 0) {
      for (const rows = this.#blocks[block] as Row[]; at < rows.length; at++) yield rows[at] as Row
    }
  }

  *#descendFrom(start: KeyPart[]): Iterable<Row> {
    for (let [block] = this.#findPosition(start); block >= 0; block--) {
      yield* this.#blocks[block]?.filter(({ key }) => compareKeys(key, start) <= 0).reverse() ?? []
    }
  }

  /**
   * Returns the position of the first row that doesn't sort before `key`, or the end of the last block if there is
   * none.
   */
  #findPosition(key: KeyPart[]): [block: number, at: number] {
    const blocks = this.#blocks
    const block = lowerBound(
      blocks.length - 1,
      (at) => compareKeys(((blocks[at] as Row[]).at(-1) as Row).key, key) >= 0,
    )
    const rows = blocks[block] ?? []
    return [block, lowerBound(rows.length, (at) => compareKeys((rows[at] as Row).key, key) >= 0)]
  }
}

function hasKeyAt(rows: readonly Row[], at: number, key: KeyPart[]): boolean {
  const row = rows[at]
  return row !== undefined && compareKeys(row.key, key) === 0
}

/** Finds the first index below `end` that matches, by binary search. Returns `end` if none does. */
function lowerBound(end: number, matches: (at: number) => boolean): number {
  let [low, high] = [0, end]
  while (low < high) {
    const middle = (low + high) >>> 1
    if (matches(middle)) high = middle
    else low = middle + 1
  }
  return low
}

/** Compares two keys. Numbers sort before strings, and a key sorts before longer keys that start with it. */
function compareKeys(a: readonly KeyPart[], b: readonly KeyPart[]): number {
  for (let at = 0; at < Math.min(a.length, b.length); at++) {
    const one = a[at] as KeyPart
    const other = b[at] as KeyPart
    if (one === other) continue
    if (typeof one === 'string' && typeof other === 'string') return compareStrings(one, other)
    if (typeof one !== typeof other) return typeof one === 'number' ? -1 : 1
    return one < other ? -1 : 1
  }
  return a.length - b.length
}

/**
 * Compares strings by code point, as LMDB does. `<` compares UTF-16 code units, which would sort U+FFFD after U+10FFFF,
 * the upper bound of every range scan.
 */
function compareStrings(a: string, b: string): number {
  let at = 0
  while (a.charCodeAt(at) === b.charCodeAt(at)) at++
  return (a.codePointAt(at) ?? -1) - (b.codePointAt(at) ?? -1)
}

function cloneValue(value: unknown): unknown {
  if (value instanceof Uint8Array) return Buffer.from(value)
  return Array.isArray(value) ? value.map(cloneValue) : value
}
