import type { TablePatch } from './protocol.js'

/** A row of a {@link FeedTable}. Its fields are primitive values, so that changes can be sent field by field. */
export interface Row {
  readonly key: string
}

/** A table that computes the diff between consecutive updates. */
export class FeedTable<R extends Row> {
  #rows = new Map<string, R>()

  /** All rows as of the last update. */
  get rows(): R[] {
    return [...this.#rows.values()]
  }

  /** Returns a row as of the last update. */
  row(key: string): R | undefined {
    return this.#rows.get(key)
  }

  /** Replaces all rows. Returns the changes, or undefined if there are none. */
  update(rows: readonly R[]): TablePatch<R> | undefined {
    const previous = this.#rows
    const current = new Map(rows.map((row) => [row.key, row]))
    const set = rows.flatMap((row) => diffRow(previous.get(row.key), row) ?? [])
    const gone = [...previous.keys()].filter((key) => !current.has(key))
    this.#rows = current
    if (set.length === 0 && gone.length === 0) return undefined
    return { ...(set.length > 0 && { set }), ...(gone.length > 0 && { gone }) }
  }
}

function diffRow<R extends Row>(previous: R | undefined, row: R): (Partial<R> & Row) | undefined {
  if (!previous) return row
  const fields = (Object.keys(row) as (keyof R)[]).filter((field) => !Object.is(row[field], previous[field]))
  if (fields.length === 0) return undefined
  return Object.fromEntries([['key', row.key], ...fields.map((field) => [field, row[field]])]) as Partial<R> & Row
}
