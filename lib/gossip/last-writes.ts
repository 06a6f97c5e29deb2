import type { Member } from './membership/member.js'
import { isInternalKey, isPresence, Kind } from './state/entry.js'
import { isMapOrCounter } from './tables/store.js'

/** Tracks the application's latest writes to the local log, so shutdown and exit can check that a peer has them. */
export class LastWrites {
  /** Prefixes of the keys and events that the library's layers write through the public API. */
  readonly layerPrefixes = new Set<string>()
  /** Whether maps and counters are saved to disk, so that their writes survive even if no peer receives them. */
  areTablesSaved = false
  #lastWriteVersion = 0
  #eventVersion = 0
  #losableVersion = 0
  #unsavedVersion = 0
  #unsavedWriteAt = 0

  /** The version of the last set, deletion or event, or 0 before the first. Writes to internal keys are ignored. */
  get lastWriteVersion(): number {
    return this.#lastWriteVersion
  }

  /** Version of the application's last event, or 0. */
  get eventVersion(): number {
    return this.#eventVersion
  }

  /** The version of the last write whose loss would be reported at shutdown or exit, or 0 if there is none. */
  get losableVersion(): number {
    return this.#losableVersion
  }

  /** Like `losableVersion`, but excludes writes that are saved to disk. */
  get unsavedVersion(): number {
    return this.#unsavedVersion
  }

  /** Whether all writes that other peers may be missing are saved to disk. */
  get areAllSaved(): boolean {
    return this.areTablesSaved && this.#unsavedVersion === 0
  }

  /** Whether a key or an event belongs to a layer rather than the application. */
  isLayerKey(key: string): boolean {
    if (this.layerPrefixes.size > 0) for (const prefix of this.layerPrefixes) if (key.startsWith(prefix)) return true
    return false
  }

  /** Must be called for each new entry in the local log. */
  recordWrite(kind: Kind, key: string, version: number, now: number): void {
    if (kind > Kind.event || (kind < Kind.event && isInternalKey(key))) return
    this.#lastWriteVersion = version
    // Deletions, presence and layer keys matter only while the peer is running, so they are never reported as lost.
    if (kind === Kind.tombstone || isPresence(key) || this.isLayerKey(key)) return
    if (kind === Kind.event) this.#eventVersion = version
    this.#losableVersion = version
    if (this.areTablesSaved && kind === Kind.set && isMapOrCounter(key)) return
    this.#unsavedVersion = version
    this.#unsavedWriteAt = now
  }

  /** Called when a new incarnation has renumbered the log, which now ends at `version`. */
  onRenumbered(version: number): void {
    if (this.#lastWriteVersion > 0) this.#lastWriteVersion = version
    if (this.#eventVersion > 0) this.#eventVersion = version
    if (this.#losableVersion > 0) this.#losableVersion = version
    if (this.#unsavedVersion > 0) this.#unsavedVersion = version
  }

  /**
   * Whether a member has the last write that isn't saved to disk. A member that left after the write is assumed to have
   * it, because a leaving member sends no receipt.
   */
  hasReachedMember({ replication, liveness, state }: Member): boolean {
    if (replication.ackedVersion >= this.#unsavedVersion) return true
    return state === 'left' && liveness.stoppedAt >= this.#unsavedWriteAt
  }

  /** Called when a member is forgotten. If it had received the last writes, they are still treated as delivered. */
  onMemberForgotten(member: Member): void {
    if (!this.hasReachedMember(member)) return
    if (this.#losableVersion === this.#unsavedVersion) this.#losableVersion = 0
    this.#unsavedVersion = 0
  }

  /**
   * Called after the peer has left. Shutdown has already reported any lost writes, so this keeps the next incarnation
   * from reporting them again.
   */
  onLeft(): void {
    this.#eventVersion = this.#losableVersion = this.#unsavedVersion = 0
  }
}
