/**
 * Keeps tombstones for as long as a shared `persistShared` directory needs them. A process may have exited before a key
 * was deleted, so its file can still hold the value, and it takes up to six minutes for that file to be merged.
 */
import type { MemberList } from '../membership/member-list.js'
import { noBytes } from '../wire/bytes.js'
import { ticksPerMs } from './record.js'

/** The key that a peer sets in its log while its directory contains another process's file. */
export const sharedDirectoryKey = '\0vshared'

/**
 * The minimum TTL of a deletion while any member shares a directory. All peers apply it, because a tombstone that only
 * some of them keep would remove a default that another has set since.
 */
export const minSharedDirTombstoneMs = 10 * 60_000
/**
 * A peer that shares a directory never drops a younger deletion, even to stay within its budget. This is below the
 * minimum TTL, so that clock skew doesn't make it keep a tombstone for longer than other peers.
 */
const protectedAgeMs = 8 * 60_000

/** Whether a shared directory still needs a deletion. Both arguments are timestamps. */
export function isRecentDeletion(deletedAt: number, now: number): boolean {
  return Math.abs(now - deletedAt) < protectedAgeMs * ticksPerMs
}

/** Tells the cluster whether this peer shares a directory, and finds out whether any other does. */
export class SharedDirectories {
  readonly #memberList: MemberList
  readonly #advertise: (value: Uint8Array | undefined, now: number) => void
  #isAdvertised = false
  #now = 0
  /** The cached result of `isAnyShared`, which is valid until the next tick. */
  #isAnyShared: boolean | undefined

  constructor(memberList: MemberList, advertise: (value: Uint8Array | undefined, now: number) => void) {
    this.#memberList = memberList
    this.#advertise = advertise
  }

  tick(isShared: boolean, now: number): void {
    this.#now = now
    this.#isAnyShared = undefined
    if (isShared !== this.#isAdvertised) this.#advertise(isShared ? noBytes : undefined, now)
    this.#isAdvertised = isShared
  }

  /** Includes members that have stopped, because their files remain. */
  isAnyShared(): boolean {
    return (this.#isAnyShared ??= this.#memberList
      .members()
      .some(({ log }) => log?.get(sharedDirectoryKey, this.#now) !== undefined))
  }
}
