/**
 * Removes outcomes and blobs when they expire. Those of one transaction share one entry, and expire together at the
 * latest of their times.
 */
import type { TableEntry, TypedTable } from './table.js'

/** Most outcomes and blobs that one sweep removes. */
const maxRemovalsPerSweep = 1_000
/** Pause before the next sweep if the last one left nothing that had expired. */
const sweepIntervalMs = 100

interface ExpiryGroup {
  at: number
  readonly tokens: string[]
  readonly blobs: string[]
}

export class ExpiryTable {
  readonly #table: TypedTable
  readonly #removeOutcome: (token: string) => void
  /** What this transaction has added. */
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

  /** Whether anything has expired and is still stored. */
  hasExpired(now: number): boolean {
    return this.#firstExpired(now) !== undefined
  }

  /** Removes expired outcomes and blobs. Returns whether it stopped at {@link sweepMax}. */
  sweep(now: number): boolean {
    for (let left = maxRemovalsPerSweep; left > 0;) {
      // one entry at a time, as there is usually none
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

  /** Begins a transaction. The sweep goes first, as the transaction may use the keys of expired outcomes again. */
  beginTransaction(now: number): void {
    this.#pendingGroup = undefined
    if (now < this.#nextSweepAt && now > this.#nextSweepAt - sweepIntervalMs) return
    this.#nextSweepAt = this.sweep(now) ? now : now + sweepIntervalMs
  }

  /** Writes the entry of the transaction, if it needs one. */
  flush(nextSeq: () => number): void {
    if (this.#pendingGroup === undefined) return
    const { at, tokens, blobs } = this.#pendingGroup
    this.#table.put(['fade', at, nextSeq()], [tokens, blobs])
  }

  #firstExpired(now: number): TableEntry<'fade'> | undefined {
    // the range ends here, as it takes long to decode an entry
    const [entry] = this.#table.scan(['fade'], ['fade', now], 1)
    return entry
  }

  #getPendingGroup(at: number): ExpiryGroup {
    this.#pendingGroup ??= { at, tokens: [], blobs: [] }
    this.#pendingGroup.at = Math.max(at, this.#pendingGroup.at)
    return this.#pendingGroup
  }
}
