import { compareRanks, type KeyRank, rankKey } from '../../http/live/key-order.js'
import { type KeyQuery, type KeyRow, type KeysPatch, maxSearchRows } from '../../http/live/protocol.js'

/** Maximum number of rows to keep as matching keys are added. */
const maxRows = 2 * maxSearchRows

/** The result of a key search. It always holds the first matches in the sort order, without omissions between them. */
export class KeyResults {
  /** The rows in sort order. Until the peer responds to a search, they are those of the previous one. */
  rows: readonly KeyRow[] = []
  /** Number of keys that match the search. Undefined until the peer has responded. */
  count: number | undefined
  #query: KeyQuery | null = null
  readonly #ranked = new Map<string, KeyRank & { readonly row: KeyRow }>()
  /** If the result is truncated, the position after which rows are missing. */
  #cutoff: KeyRank | undefined

  /** Starts waiting for the result of a search. Pass null if there is none. */
  expect(query: KeyQuery | null): void {
    this.#query = query
    this.count = undefined
    if (query === null) this.rows = []
  }

  /** Whether so many rows have moved beyond the end of a truncated result that the search should be repeated. */
  get isDepleted(): boolean {
    return this.count !== undefined && this.#cutoff !== undefined && this.rows.length < maxSearchRows / 2
  }

  apply({ found, count, set = [], gone = [] }: KeysPatch): void {
    const query = this.#query
    if (query === null || (found ? !isSameQuery(found.want, query) : this.count === undefined)) return
    if (found) this.#ranked.clear()
    for (const row of set) this.#ranked.set(keyId(row), { ...rankKey(query, row.peer, row.key, () => row), row })
    for (const row of gone) this.#ranked.delete(keyId(row))
    const compare = compareRanks(query)
    const sorted = [...this.#ranked.values()].sort(compare)
    if (found) this.#cutoff = found.count > maxSearchRows ? sorted.at(-1) : undefined
    this.count = this.#cutoff === undefined ? sorted.length : (found?.count ?? count ?? this.count)
    const cutoff = this.#cutoff
    const kept = sorted.filter((each) => cutoff === undefined || compare(each, cutoff) <= 0)
    if (kept.splice(maxRows).length > 0) this.#cutoff = kept.at(-1)
    for (const { row } of sorted.slice(kept.length)) this.#ranked.delete(keyId(row))
    this.rows = kept.map(({ row }) => row)
  }
}

function isSameQuery(a: KeyQuery, b: KeyQuery): boolean {
  return (['text', 'peer', 'sort', 'descending'] as const).every((field) => a[field] === b[field])
}

/** Returns a unique ID for a key and its owner (a peer or a shared data structure). */
export function keyId({ peer, key }: Pick<KeyRow, 'peer' | 'key'>): string {
  return JSON.stringify([peer, key])
}
