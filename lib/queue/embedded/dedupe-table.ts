/**
 * Tracks the latest jobs for each `dedupe` ID. Every method must run inside a transaction.
 *
 * Finishing a job doesn't change its entry, so an entry can refer to a job that has ended.
 */
import type { DedupedJob } from '../engine.js'
import type { TypedTable } from './table.js'

const rowFormatVersion = 1
/**
 * How many existing `dedupe` IDs are checked whenever a new ID is stored. Those whose jobs have finished are removed.
 * The checked IDs are the new ID's neighbors in the table, which are a random sample because IDs are hashes. This keeps
 * the fraction of stale entries at about 1 in `cleanupBatchSize`.
 */
const cleanupBatchSize = 4

export interface LatestDedupedJob extends Pick<DedupedJob, 'token' | 'attempts' | 'expiresAt' | 'blob'> {
  /** The token of the job that must finish before this one starts. */
  readonly earlier: string | undefined
}

export class DedupeTable {
  readonly #table: TypedTable
  readonly #isUnfinished: (token: string) => boolean

  /** @param isUnfinished returns whether a job is waiting, held by a consumer or a dead letter */
  constructor(table: TypedTable, isUnfinished: (token: string) => boolean) {
    this.#table = table
    this.#isUnfinished = isUnfinished
  }

  get(id: string): LatestDedupedJob | undefined {
    const row = this.#table.get(['dedupe', id])
    if (row === undefined) return undefined
    const [rowVersion, token, earlier, attempts, expiresAt, blob] = row
    if (rowVersion !== rowFormatVersion) return undefined
    return { token, earlier: earlier || undefined, attempts, expiresAt, blob: blob || undefined }
  }

  put(id: string, { token, earlier = '', attempts, expiresAt, blob = '' }: LatestDedupedJob): void {
    if (!this.#table.has(['dedupe', id])) this.#removeStaleNeighbors(id)
    this.#table.put(['dedupe', id], [rowFormatVersion, token, earlier, attempts, expiresAt, blob])
  }

  #removeStaleNeighbors(id: string): void {
    for (const { key, value } of Array.from(this.#table.scan(['dedupe', id], ['dedupe'], cleanupBatchSize))) {
      const [stored, token, earlier] = value
      if (stored !== rowFormatVersion || this.#isUnfinished(token) || (earlier !== '' && this.#isUnfinished(earlier)))
        continue
      this.#table.remove(key)
    }
  }
}
