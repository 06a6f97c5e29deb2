/**
 * Remembers which jobs have failed, for longer than their outcomes are retained, so that a job that is added later
 * can't mistake such a dependency for a successful one. Also keeps the last error of each job that is being retried.
 * Every method that writes must run inside a transaction.
 */
import { failureRetentionMs } from '../dependencies.js'
import type { TypedTable } from './table.js'

const maxRemovalsPerSweep = 1_000
/** Delay before the next sweep, if the previous one removed everything that had expired. */
const sweepIntervalMs = 60_000

export class FailureTable {
  readonly #table: TypedTable
  #nextSweepAt = 0

  constructor(table: TypedTable) {
    this.#table = table
  }

  has(token: string): boolean {
    return this.#table.has(['failed', token])
  }

  add(token: string, outcomeExpiresAt: number): void {
    const expiresAt = outcomeExpiresAt + failureRetentionMs
    this.remove(token)
    this.#table.put(['failed', token], expiresAt)
    this.#table.put(['failedUntil', expiresAt, token], true)
  }

  remove(token: string): void {
    const expiresAt = this.#table.take(['failed', token])
    if (expiresAt !== undefined) this.#table.remove(['failedUntil', expiresAt, token])
  }

  getError(seq: number): Uint8Array | undefined {
    return this.#table.get(['error', seq])?.[1]
  }

  putError(seq: number, error: Uint8Array, expiresAt: number): void {
    this.removeError(seq)
    this.#table.put(['error', seq], [expiresAt, error])
    this.#table.put(['errorUntil', expiresAt, seq], true)
  }

  removeError(seq: number): void {
    const [expiresAt] = this.#table.take(['error', seq]) ?? []
    if (expiresAt !== undefined) this.#table.remove(['errorUntil', expiresAt, seq])
  }

  /** Removes expired failures and errors if a sweep is due. */
  beginTransaction(now: number): void {
    if (now < this.#nextSweepAt && now >= this.#nextSweepAt - sweepIntervalMs) return
    const expired = [...this.#table.scan(['failedUntil'], ['failedUntil', now], maxRemovalsPerSweep)]
    for (const { key } of expired) this.remove(key[2])
    const errors = [...this.#table.scan(['errorUntil'], ['errorUntil', now], maxRemovalsPerSweep)]
    for (const { key } of errors) this.removeError(key[2])
    this.#nextSweepAt = Math.max(expired.length, errors.length) === maxRemovalsPerSweep ? now : now + sweepIntervalMs
  }
}
