/**
 * The sorted table of an embedded queue, and the entries that it has. A key is a list whose first part is the kind of
 * entry. The kinds and their rows are a stored format; `format` has its version.
 */

/** One part of an entry's key. */
export type KeyPart = string | number

/** The keys from `start` up to `end`, which is left out. With `reverse`, `start` is the higher one. */
export interface TableRange {
  readonly start: KeyPart[]
  readonly end: KeyPart[]
  readonly limit?: number
  readonly reverse?: boolean
}

/** A table whose entries are sorted by the parts of their keys. */
export interface Table {
  get(key: KeyPart[]): unknown
  put(key: KeyPart[], value: unknown): unknown
  remove(key: KeyPart[]): unknown
  getRange(range: TableRange): Iterable<{ key: unknown; value: unknown }>
}

/**
 * Rank 0 is the highest priority; `../quarantine.ts` has the ranks behind the lowest. `due`: when its latest delay
 * ends; releases up to 1.1.0 store only the first.
 */
export type JobRow = readonly [service: string, rank: number, seq: number, bytes: Uint8Array, due?: number]
type OutcomeRow = readonly [outcome: Uint8Array]
/** Releases up to 1.4.0 drop `losses` whenever they move a job, so the count is never too high. */
export type WaitingRow = readonly [token: string, attempt: number, losses?: number]
export type CountRow = [ready: number, later: number, held: number, dead: number]

/** Each kind of entry: the other parts of its key, and its row. */
interface Schema {
  // job-store.ts
  /** A job, until it is finished. Then its outcome, until that expires. */
  job: [[token: string], JobRow | OutcomeRow]
  /** A job that waits for a consumer. */
  ready: [[service: string, rank: number, seq: number], WaitingRow]
  /** A job that waits for its delay to end. */
  later: [[due: number, seq: number], WaitingRow]
  /** A dead letter. */
  dead: [[service: string, seq: number], readonly [token: string, outcome: Uint8Array]]
  blob: [[id: string], Uint8Array]
  /** A process that has the queue open. 2 if it removes its `lingers`, which releases up to 1.2.0 do not. */
  life: [[process: string], true | 2]
  /** A cancelled job whose handler may still run, and which has a successor. */
  lingers: [[token: string], readonly [process: string, successor: string]]
  /** The last sequence number. */
  seq: [[], number]
  /** The version of this format. */
  format: [[], number]
  /** The first release that reads this version. */
  release: [[], string]

  // ../lmdb/transaction.ts
  /** Counts the trial writes with which processes have checked lmdb-js. */
  trials: [[], number]

  // held-table.ts
  /** Jobs that a process took together: token, attempt, token, attempt, … */
  held: [[process: string, batch: number], readonly (string | number)[]]
  /** A held job after its first attempt. Batch 0 marks a process that writes these: releases up to 1.4.0 do not. */
  losses: [[process: string, batch: number, token: string], readonly [losses: number, isParked: boolean]]

  // count-table.ts
  count: [[service: string], Readonly<CountRow>]

  // expiry-table.ts
  /** Outcomes and blobs that expire together. */
  fade: [[expiresAt: number, seq: number], readonly [tokens: readonly string[], blobs: readonly string[]]]

  // wait-table.ts
  /** A job with predecessors. */
  wait: [
    [token: string],
    readonly [version: number, seq: number, expiresAt: number, since: number, due: number, failed: string],
  ]
  /** A predecessor without a final outcome. */
  needs: [[token: string, dependency: string], true]
  /** The reverse index of `needs`, for the step that stores the predecessor's outcome. */
  frees: [[dependency: string, token: string], true]

  // dedupe-table.ts
  /** The latest job of an id. Empty texts stand for none. */
  dedupe: [
    [id: string],
    readonly [version: number, token: string, earlier: string, attempts: number, expiresAt: number, blob: string],
  ]

  // lock-table.ts
  /** A lock that is held. */
  lock: [[name: string], readonly [version: number, token: number, process: string, id: number]]
  /** A request that waits for a lock. The lowest turn is next. */
  turn: [[name: string, turn: number], readonly [process: string, id: number]]
  /** The last turn. */
  turns: [[], number]
  /** The highest token of all locks that were given up. */
  token: [[], number]

  // record-table.ts
  record: [[name: string], readonly [version: number, revision: number, bytes: Uint8Array]]
  /** The last revision. */
  records: [[], number]
  /** The latest changes, in a ring. Releases up to 1.1.0 do not write them. */
  change: [[slot: number], readonly [revision: number, name: string]]

  // value-table.ts
  /** Group and key are in base64url. */
  value: [[group: string, key: string], readonly [version: number, revision: number, bytes: Uint8Array]]
  /** The last revision. */
  values: [[], number]

  // item-table.ts
  /** Store and key are in hex. */
  item: [
    [store: string, key: string],
    readonly [version: number, revision: number, expiresAt: number, bytes: Uint8Array],
  ]
  /** An item that expires. */
  lapse: [[expiresAt: number, store: string, key: string], number]
  /** The last revision. */
  items: [[], number]
}

type Kind = keyof Schema
export type Key<K extends Kind = Kind> = { [Each in K]: [Each, ...Schema[Each][0]] }[K]
export type Row<K extends Kind> = Schema[K][1]
type Prefix<K extends Kind> = [K, ...KeyPart[]]

export interface TableEntry<K extends Kind> {
  readonly key: Key<K>
  readonly value: Row<K>
}

/** Sorts after every number, token, name and id. */
const maxKeyPart = '\u{10ffff}'

/** A table with the types of {@link Schema}. This is the only place that asserts the type of a row. */
export class TypedTable {
  readonly #table: Table

  constructor(table: Table) {
    this.#table = table
  }

  get<K extends Key>(key: K): Row<K[0]> | undefined {
    return this.#table.get(key) as Row<K[0]> | undefined
  }

  has(key: Key): boolean {
    return this.#table.get(key) !== undefined
  }

  put<K extends Key>(key: K, row: Row<K[0]>): void {
    this.#table.put(key, row)
  }

  remove(key: Key): void {
    this.#table.remove(key)
  }

  /** Removes an entry. Returns its row; undefined if there was none. */
  take<K extends Key>(key: K): Row<K[0]> | undefined {
    const row = this.get(key)
    if (row !== undefined) this.#table.remove(key)
    return row
  }

  /** The entries below a prefix. They are read at once, so the caller may change them. */
  all<K extends Kind>(prefix: Prefix<K>, limit?: number): TableEntry<K>[] {
    return [...this.scan(prefix, prefix, limit)]
  }

  /** The entries below a prefix in reverse order, from the one whose key ends with `highest`. */
  scanReverse<K extends Kind>(prefix: Prefix<K>, highest: KeyPart = maxKeyPart): Iterable<TableEntry<K>> {
    return this.#table.getRange({ start: [...prefix, highest], end: prefix, reverse: true }) as Iterable<TableEntry<K>>
  }

  /** The entries from one prefix to another, both included. They are read one by one. */
  scan<K extends Kind>(start: Prefix<K>, last: Prefix<K>, limit = Infinity): Iterable<TableEntry<K>> {
    const end = [...last, maxKeyPart]
    const range = limit < Number.MAX_SAFE_INTEGER ? { start, end, limit } : { start, end }
    return this.#table.getRange(range) as Iterable<TableEntry<K>>
  }
}
