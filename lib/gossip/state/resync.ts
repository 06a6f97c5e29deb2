/**
 * A deleted key leaves a tombstone, which is collected after a grace period. A replica that is behind the last
 * collected tombstone may have missed a deletion, so it must resync:
 *
 * 1. It sets `maxVersion` to 0, and receives the whole log again.
 * 2. Its old entries stay readable, but are unconfirmed until they arrive again.
 * 3. Once the log is complete, any entry that is still unconfirmed must have been deleted, and is removed.
 *
 * The pair (`gcVersion`, `maxVersion`) therefore only increases, in lexicographic order, and no deleted key reappears.
 */
import type { KeyedEntries } from './keyed-entries.js'

/** How much of a log a peer knows. */
export interface LogPosition {
  /** The peer has every current entry up to this version. */
  readonly maxVersion: number
  /** Tombstones up to this version may have been collected. */
  readonly gcVersion: number
}

/**
 * Whether the local log (`ours`) has entries that another replica can apply. `max` and `gc` are that replica's
 * `maxVersion` and `gcVersion`. While a replica is resyncing, it can't use a log that ends below its `gcVersion`,
 * because such a log may still contain deleted keys.
 */
export function hasApplicableEntries(
  ours: LogPosition,
  { max, gc }: { readonly max: number; readonly gc: number },
): boolean {
  return max < ours.maxVersion && (max >= gc || gc <= Math.max(ours.gcVersion, ours.maxVersion))
}

/**
 * Whether a replica must receive the whole log again, because it may have missed a tombstone that `ours` has
 * garbage-collected. `max` and `gc` are the replica's `maxVersion` and `gcVersion`.
 */
export function needsResync(ours: Pick<LogPosition, 'gcVersion'>, max: number, gc: number): boolean {
  return max < ours.gcVersion && gc < ours.gcVersion
}

/** The resync state of a replica. */
export class Resync {
  isRunning = false
  /** Whether the replica had entries when the current resync started. They are removed unless they arrive again. */
  hasOldEntries = false
  /**
   * How many bytes the replica can exceed its usual size limit by, until the entries from before the resync are
   * removed.
   */
  extraBytes = 0
  /** The highest version up to which the replica had no gaps before its latest resync. */
  #versionBeforeResync = 0

  /** Starts a resync. `version` is the version up to which the replica has no gaps. */
  start(version: number, old: { readonly hasEntries: boolean; readonly bytes: number }): void {
    this.isRunning = true
    this.hasOldEntries = old.hasEntries
    this.extraBytes = old.bytes
    this.#versionBeforeResync = Math.max(this.#versionBeforeResync, version)
  }

  end(): void {
    this.isRunning = false
    this.hasOldEntries = false
  }

  /**
   * Whether a received entry is older than what this replica knew before the resync. That is the case if the replica
   * has a newer entry for the key. It is also the case if the replica had already passed this version, and had since
   * removed the entry.
   */
  isOutdated(keyed: KeyedEntries, key: string, version: number): boolean {
    if (version > this.#versionBeforeResync && !this.isRunning) return false
    const held = keyed.get(key)?.version ?? 0
    return held > version || (version <= this.#versionBeforeResync && held !== version)
  }
}
