import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import { entryOverheadBytes } from '../../gossip/config.js'
import type { TableStore } from '../../gossip/tables/store.js'
import type { Table } from '../../gossip/tables/table.js'

/** Once this fraction of the data has changed, writing a snapshot costs about as much as looking up each key. */
const snapshotThresholdFraction = 1 / 4

/**
 * Tables, each with the row numbers of the entries to save. A row number is valid only until the next write or event
 * loop iteration.
 */
export type RowsByTable = Iterable<readonly [Table, Iterable<number>]>

/**
 * Tracks the keys that have changed since the last save. If there are too many, it discards them and asks for a
 * snapshot instead, so memory use stays bounded even if writes outpace the disk.
 */
export class UnsavedKeys {
  readonly #store: TableStore
  readonly #keys = new Map<Table, Set<string>>()
  #count = 0
  #needsSnapshot = false

  constructor(store: TableStore) {
    this.#store = store
  }

  get isEmpty(): boolean {
    return this.#count === 0
  }

  /**
   * Whether a full snapshot is required because {@link UnsavedKeys.rows} doesn't cover every change. This can become
   * true while iterating over the rows, so check it again afterward.
   */
  get needsSnapshot(): boolean {
    return this.#needsSnapshot
  }

  add(table: Table, row: number): void {
    if (this.#needsSnapshot) return
    let keys = this.#keys.get(table)
    if (keys === undefined) this.#keys.set(table, (keys = new Set()))
    const { size } = keys
    if (keys.add(table.keyAt(row)).size === size || ++this.#count < thresholds.minUnsavedKeys) return
    if (this.#count * entryOverheadBytes < snapshotThresholdFraction * this.#store.bytes) return
    thresholdHits.minUnsavedKeys++
    this.#needsSnapshot = true
    this.#keys.clear()
  }

  *rows(): RowsByTable {
    for (const [table, keys] of this.#keys) yield [table, this.#findRows(table, keys)]
  }

  *#findRows(table: Table, keys: Set<string>): Iterable<number> {
    for (const key of keys) {
      const row = table.find(key)
      if (row >= 0) yield row
      // The key's tombstone was evicted before it could be saved, so only a snapshot can remove the old value from the
      // disk.
      else this.#needsSnapshot = true
    }
  }
}
