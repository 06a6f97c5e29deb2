/** Stores records that are updated by compare-and-set, in the same table as the embedded queue's jobs. */
import type { EngineRecord, RecordChanges } from '../engine.js'
import { type Row, type Table, TypedTable } from './table.js'

const rowFormatVersion = 1
/**
 * The number of changes kept in the change log. A reader that falls behind by more than this must reread all records.
 */
const changeLogSize = 2_048

export class RecordTable {
  readonly #table: TypedTable

  constructor(table: Table) {
    this.#table = new TypedTable(table)
  }

  /** Returns all records, except those written by a later release. */
  all(): EngineRecord[] {
    return this.#table.all(['record']).flatMap(({ key: [, name], value }) => parseRecordRow(name, value) ?? [])
  }

  /** Returns a record, or undefined if it doesn't exist or was written by a later release. */
  get(name: string): EngineRecord | undefined {
    const row = this.#table.get(['record', name])
    return row && parseRecordRow(name, row)
  }

  /** Implements {@link EngineRecords.changes}. The `mark` cursor is the last revision number. */
  changes(mark: string | undefined): RecordChanges {
    const last = this.#table.get(['records']) ?? 0
    return { mark: String(last), names: mark === undefined ? undefined : this.#listChangedNames(Number(mark), last) }
  }

  #listChangedNames(seen: number, last: number): string[] | undefined {
    if (seen > last) return undefined
    const names = new Set<string>()
    for (let revision = seen + 1; revision <= last; revision++) {
      const [stored, name = ''] = this.#table.get(['change', revision % changeLogSize]) ?? []
      if (stored !== revision) return undefined
      names.add(name)
    }
    return [...names]
  }

  /** Replaces a record if it has the expected revision. Returns the new revision, or undefined on a conflict. */
  replace({ name, revision, bytes }: EngineRecord): number | undefined {
    const [, stored = 0] = this.#table.get(['record', name]) ?? []
    if (stored !== revision) return undefined
    const next = (this.#table.get(['records']) ?? 0) + 1
    this.#table.put(['records'], next)
    this.#table.put(['change', next % changeLogSize], [next, name])
    if (bytes === undefined) this.#table.remove(['record', name])
    else this.#table.put(['record', name], [rowFormatVersion, next, bytes])
    return next
  }
}

function parseRecordRow(name: string, [rowVersion, revision, bytes]: Row<'record'>): EngineRecord | undefined {
  return rowVersion === rowFormatVersion ? { name, revision, bytes } : undefined
}
