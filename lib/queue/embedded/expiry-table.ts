/**
 * Removes outcomes and blobs when they expire. All outcomes and blobs written in one transaction share a table entry,
 * and are removed together once all of them have expired.
 */
import type { TableEntry, TypedTable } from './table.js'

/**
 * A sweep stops once it has removed this many outcomes and blobs. It can exceed this number, because all those that
 * share a table entry are removed together.
 */
const maxRemovalsPerSweep = 1_000
/** Delay before the next sweep, if the previous one removed everything that had expired. */
const sweepIntervalMs = 100

interface ExpiryGroup {
  at: number
  readonly tokens: string[]
  readonly blobs: string[]
}

export class ExpiryTable {
  readonly #table: TypedTable
  readonly #removeOutcome: (token: string) => void
  /** The outcomes and blobs that the current transaction has added. */
  #pendingGroup: ExpiryGroup | undefined
  #nextSweepAt = 0

  constructor(table: TypedTable, removeOutcome: (token: string) => void) {
    this.#table = table
    this.#removeOutcome = removeOutcome
  }

  addOutcome(token: string, expiresAt: number): void {
    this.#getPendingGroup(expiresAt).tokens.push(token)
  }

  addBlob(id: string, expiresAt: number): void {
    this.#getPendingGroup(expiresAt).blobs.push(id)
  }

  /** Whether any expired outcome or blob is still stored. */
  hasExpired(now: number): boolean {
    return this.#firstExpired(now) !== undefined
  }

  /** Removes expired outcomes and blobs. Returns true if it stopped early at {@link maxRemovalsPerSweep}. */
  sweep(now: number): boolean {
    for (let left = maxRemovalsPerSweep; left > 0;) {
      // Read one entry at a time, because usually none has expired.
      const entry = this.#firstExpired(now)
      if (entry === undefined) return false
      const [tokens, blobs] = entry.value
      for (const token of tokens) this.#removeOutcome(token)
      for (const id of blobs) this.#table.remove(['blob', id])
      this.#table.remove(entry.key)
      left -= tokens.length + blobs.length
    }
    return true
  }

  /**
   * Starts a transaction, and removes expired outcomes if a sweep is due. The sweep runs first, because the transaction
   * may reuse the idempotency keys of those outcomes.
   */
  beginTransaction(now: number): void {
    this.#pendingGroup = undefined
    if (now < this.#nextSweepAt && now > this.#nextSweepAt - sweepIntervalMs) return
    this.#nextSweepAt = this.sweep(now) ? now : now + sweepIntervalMs
  }

  /** Writes one expiration entry for all outcomes and blobs that the current transaction added, if there are any. */
  flush(nextSeq: () => number): void {
    if (this.#pendingGroup === undefined) return
    const { at, tokens, blobs } = this.#pendingGroup
    this.#table.put(['fade', at, nextSeq()], [tokens, blobs])
  }

  #firstExpired(now: number): TableEntry<'fade'> | undefined {
    // End the range at `now`, so that no time is spent decoding an entry that hasn't expired.
    const [entry] = this.#table.scan(['fade'], ['fade', now], 1)
    return entry
  }

  #getPendingGroup(at: number): ExpiryGroup {
    this.#pendingGroup ??= { at, tokens: [], blobs: [] }
    this.#pendingGroup.at = Math.max(at, this.#pendingGroup.at)
    return this.#pendingGroup
  }
}
