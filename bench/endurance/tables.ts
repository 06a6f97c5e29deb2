/** The model of keys, maps and counters. */
import type { TableContents, Write } from './operations.js'

/** The values that the model allows for one key or counter total. A value of 0 means that it is absent. */
interface ExpectedValue {
  candidates: { value: number; step: number }[]
  /**
   * The test step in which the key last got a write that is guaranteed to survive. Candidate values from earlier steps
   * are no longer allowed.
   */
  step: number
}

const knownValue = (value: number): ExpectedValue => ({ candidates: [{ value, step: -1 }], step: -1 })

/**
 * Tracks which values each table may hold. After concurrent or possibly lost writes, a key has several candidate values
 * until the processes agree on one of them.
 */
export class TableModel {
  readonly #tables = new Map<string, Map<string, ExpectedValue>>()
  /**
   * For each counter, the amounts that were added by a process that is being killed, in order. They might never reach
   * the other processes.
   */
  readonly #possiblyLostAmounts = new Map<string, number[]>()

  /**
   * Applies a write to the model. A write overrides those from earlier test steps, unless it can be lost (`mayBeLost`).
   * Within one step, any writer can win.
   */
  apply(write: Write, step: number, mayBeLost: boolean): void {
    const { table } = write
    if (write.kind === 'clear') return this.remove(table)
    const cell = this.#getOrCreateExpected(table, write.kind === 'add' ? 'sum' : write.key)
    if (write.kind === 'add') {
      if (mayBeLost)
        this.#possiblyLostAmounts.set(table, [...(this.#possiblyLostAmounts.get(table) ?? []), write.amount])
      else for (const sum of cell.candidates) sum.value += write.amount
      return
    }
    const value = write.kind === 'set' && write.lifetimeMs === undefined ? write.id : 0
    cell.candidates.push({ value, step })
    if (!mayBeLost) cell.step = step
  }

  remove(table: string): void {
    this.#tables.delete(table)
  }

  /**
   * Compares the table contents that the processes have read. Returns a description of each key whose value differs
   * between them, or isn't allowed by the model.
   */
  differences(views: readonly TableContents[]): string[] {
    return [...this.#iterateKeys(views)].flatMap(({ table, key, values }) => {
      const cell = this.#tables.get(table)?.get(key) ?? knownValue(0)
      let allowed = cell.candidates.filter(({ step }) => step >= cell.step).map(({ value }) => value)
      // A killed process can lose its last additions to a counter, but only as a suffix: if one arrived, so did all
      // earlier ones.
      for (const amount of this.#possiblyLostAmounts.get(table) ?? [])
        allowed = [...allowed, (allowed.at(-1) ?? 0) + amount]
      const isValid = values.every((value) => value === values[0] && allowed.includes(value))
      return isValid
        ? []
        : `${table}, ${key}: the processes read ${values.join(', ')}, the model ${allowed.join(' or ')}`
    })
  }

  /** Resets the model to the values that one process has read, discarding all other candidate values. */
  resetToView(view: TableContents): void {
    for (const { table, key, values } of this.#iterateKeys([view])) {
      const [value = 0] = values
      if (value === 0) this.#tables.get(table)?.delete(key)
      else Object.assign(this.#getOrCreateExpected(table, key), knownValue(value))
    }
    this.#possiblyLostAmounts.clear()
  }

  /** Counts the non-empty tables of the given kind. */
  countNonEmpty(kind: 'map' | 'counter'): number {
    return [...this.#tables].filter(([table, cells]) => table.startsWith(kind) && cells.size > 0).length
  }

  /**
   * Yields each key of the tables in `views`, with the value that each process read. This includes keys that only the
   * model has.
   */
  *#iterateKeys(views: readonly TableContents[]): Generator<{ table: string; key: string; values: number[] }> {
    for (const table of Object.keys(views[0] ?? {})) {
      const read = views.flatMap((view) => Object.keys(view[table] ?? {}))
      for (const key of new Set([...(this.#tables.get(table)?.keys() ?? []), ...read])) {
        yield { table, key, values: views.map((view) => view[table]?.[key] ?? 0) }
      }
    }
  }

  #getOrCreateExpected(table: string, key: string): ExpectedValue {
    const cells = this.#tables.get(table) ?? new Map<string, ExpectedValue>()
    const cell = cells.get(key) ?? knownValue(0)
    this.#tables.set(table, cells.set(key, cell))
    return cell
  }
}
