/**
 * Records that processes change by compare-and-set, in the same table as the jobs of the embedded queue.
 *
 * ```
 * record   name      → version, revision, bytes
 * records            → the last revision
 * ```
 */
import type { EngineRecord } from '../engine.js'
import type { KeyPart, Table } from './ledger.js'

const version = 1
/** Sorts after every name. */
const textMax = '\u{10ffff}'

type Row = readonly [version: number, revision: number, bytes: Uint8Array]

export class RecordTable {
  readonly #table: Table

  constructor(table: Table) {
    this.#table = table
  }

  /** All records, except those of a later release. */
  all(): EngineRecord[] {
    const rows = [...this.#table.getRange({ start: ['record'], end: ['record', textMax] })]
    return rows.flatMap(({ key, value }) => {
      const [rowVersion, revision, bytes] = value as Row
      return rowVersion === version ? [{ name: (key as KeyPart[])[1] as string, revision, bytes }] : []
    })
  }

  /** Undefined if there is none, or a later release stored it. */
  get(name: string): EngineRecord | undefined {
    const row = this.#table.get(['record', name]) as Row | undefined
    return row?.[0] === version ? { name, revision: row[1], bytes: row[2] } : undefined
  }

  /** Returns the new revision; undefined if the record has another one than expected. */
  replace({ name, revision, bytes }: EngineRecord): number | undefined {
    const known = this.#table.get(['record', name]) as Row | undefined
    if ((known?.[1] ?? 0) !== revision) return undefined
    const next = ((this.#table.get(['records']) ?? 0) as number) + 1
    this.#table.put(['records'], next)
    if (bytes === undefined) this.#table.remove(['record', name])
    else this.#table.put(['record', name], [version, next, bytes])
    return next
  }
}
