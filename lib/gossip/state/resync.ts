/**
 * A deleted key leaves a tombstone, which is collected after a grace period. A copy that is older than the last
 * collected tombstone may have missed a deletion. It then does a resync:
 *
 *     1. It sets `maxVersion` to 0, and receives the log again from the beginning.
 *     2. Its old entries stay readable. They are unconfirmed until the log names them again.
 *     3. When the log is complete, entries that are still unconfirmed were deleted, and are removed.
 *
 * The pair (`gcVersion`, `maxVersion`) therefore only rises, in lexicographic order, and no deleted key reappears.
 */
import type { KeyedEntries } from './keyed-entries.js'

/** How much of a log a peer knows. */
export interface LogPosition {
  /** All entries in force up to this version are known. */
  readonly maxVersion: number
  /** Tombstones up to this version may have been collected. */
  readonly gcVersion: number
}

/**
 * Whether a delta from `ours` can advance a copy at (`gc`, `max`). A copy in the middle of a resync cannot use a log
 * that ends below its `gc`: that log may still contain deleted keys.
 */
export function canAdvance(ours: LogPosition, { max, gc }: { readonly max: number; readonly gc: number }): boolean {
  return max < ours.maxVersion && (max >= gc || gc <= Math.max(ours.gcVersion, ours.maxVersion))
}

/** Whether a copy at (`gc`, `max`) may have missed a tombstone that `ours` has collected. */
export function needsResync(ours: Pick<LogPosition, 'gcVersion'>, max: number, gc: number): boolean {
  return max < ours.gcVersion && gc < ours.gcVersion
}

/** What a copy knows about its resyncs. */
export class Resync {
  isRunning = false
  /** Whether the running resync has old entries to confirm. */
  hasOldEntries = false
  /** Room for those entries, on top of the usual bound, until they are removed. */
  extraBytes = 0
  /** Highest version that the copy had without a gap before its latest resync. */
  #versionBefore = 0

  /** `version`: the copy has no gap up to it. */
  start(version: number, old: { readonly hasEntries: boolean; readonly bytes: number }): void {
    this.isRunning = true
    this.hasOldEntries = old.hasEntries
    this.extraBytes = old.bytes
    this.#versionBefore = Math.max(this.#versionBefore, version)
  }

  end(): void {
    this.isRunning = false
    this.hasOldEntries = false
  }

  /**
   * Whether the sender of an entry lags behind what the copy knew before its resync. That is so if the copy has a newer
   * entry for the key, or had passed this version and no longer had the entry.
   */
  isOutdated(keyed: KeyedEntries, key: string, version: number): boolean {
    if (version > this.#versionBefore && !this.isRunning) return false
    const held = keyed.get(key)?.version ?? 0
    return held > version || (version <= this.#versionBefore && held !== version)
  }
}
