/** Records that processes change by compare-and-set, in the same table as the jobs of the embedded queue. */
import type { EngineRecord, RecordChanges } from '../engine.js'
import { type Row, type Table, TypedTable } from './table.js'

const version = 1
/** Changes that are remembered. A reader that is further behind reads all records. */
const changeLogSize = 2_048

export class RecordTable {
  readonly #table: TypedTable

  constructor(table: Table) {
    this.#table = new TypedTable(table)
  }

  /** All records, except those of a later release. */
  all(): EngineRecord[] {
    return this.#table.all(['record']).flatMap(({ key: [, name], value }) => parseRecordRow(name, value) ?? [])
  }

  /** Undefined if there is none, or a later release stored it. */
  get(name: string): EngineRecord | undefined {
    const row = this.#table.get(['record', name])
    return row && parseRecordRow(name, row)
  }

  /** See {@link EngineRecords.changes}. A mark is the last revision. */
  changes(mark: string | undefined): RecordChanges {
    const last = this.#table.get(['records']) ?? 0
    return { mark: String(last), names: mark === undefined ? undefined : this.#changedBetween(Number(mark), last) }
  }

  #changedBetween(seen: number, last: number): string[] | undefined {
    if (seen > last) return undefined
    const names = new Set<string>()
    for (let revision = seen + 1; revision <= last; revision++) {
      const [stored, name = ''] = this.#table.get(['change', revision % changeLogSize]) ?? []
      if (stored !== revision) return undefined
      names.add(name)
    }
    return [...names]
  }

  /** Returns the new revision; undefined if the record has another one than expected. */
  replace({ name, revision, bytes }: EngineRecord): number | undefined {
    const [, stored = 0] = this.#table.get(['record', name]) ?? []
    if (stored !== revision) return undefined
    const next = (this.#table.get(['records']) ?? 0) + 1
    this.#table.put(['records'], next)
    this.#table.put(['change', next % changeLogSize], [next, name])
    if (bytes === undefined) this.#table.remove(['record', name])
    else this.#table.put(['record', name], [version, next, bytes])
    return next
  }
}

function parseRecordRow(name: string, [rowVersion, revision, bytes]: Row<'record'>): EngineRecord | undefined {
  return rowVersion === version ? { name, revision, bytes } : undefined
}
