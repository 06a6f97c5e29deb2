import type { Member } from './membership/member.js'
import { isInternalKey, isPresence, Kind } from './state/entry.js'
import { isMapOrCounter } from './tables/store.js'

/** The program's last writes in the own log. A stop and an exit ask whether another peer holds them. */
export class LastWrites {
  /** Prefixes of the keys and events that layers of the library write through the public methods. */
  readonly layerPrefixes = new Set<string>()
  /** Whether maps and counters go to a disk, so that their writes survive even if no peer receives them. */
  areTablesSaved = false
  #anyVersion = 0
  #eventVersion = 0
  #losableVersion = 0
  #volatileVersion = 0
  #volatileAt = 0

  /** Version of the last write of any kind, or 0 before the first. */
  get anyVersion(): number {
    return this.#anyVersion
  }

  /** The same for the program's events. */
  get eventVersion(): number {
    return this.#eventVersion
  }

  /** The same for the writes that can count as lost. */
  get losableVersion(): number {
    return this.#losableVersion
  }

  /** The same for those among them that aren't saved to a disk. */
  get volatileVersion(): number {
    return this.#volatileVersion
  }

  /** Whether all writes that other peers may lack go to a disk. */
  get areAllSaved(): boolean {
    return this.areTablesSaved && this.#volatileVersion === 0
  }

  /** Whether a key or an event belongs to a layer, and not to the program. */
  isLayerKey(key: string): boolean {
    if (this.layerPrefixes.size > 0) for (const prefix of this.layerPrefixes) if (key.startsWith(prefix)) return true
    return false
  }

  /** Call it for each new entry of the own log. */
  wrote(kind: Kind, key: string, version: number, now: number): void {
    if (kind > Kind.event || (kind < Kind.event && isInternalKey(key))) return
    this.#anyVersion = version
    // Deletions, presence and the keys of layers matter only while the peer runs, so they never count as lost writes.
    if (kind === Kind.tombstone || isPresence(key) || this.isLayerKey(key)) return
    if (kind === Kind.event) this.#eventVersion = version
    this.#losableVersion = version
    if (this.areTablesSaved && kind === Kind.set && isMapOrCounter(key)) return
    this.#volatileVersion = version
    this.#volatileAt = now
  }

  /** A new incarnation has numbered the log again, up to `version`. */
  renumbered(version: number): void {
    if (this.#anyVersion > 0) this.#anyVersion = version
    if (this.#eventVersion > 0) this.#eventVersion = version
    if (this.#losableVersion > 0) this.#losableVersion = version
    if (this.#volatileVersion > 0) this.#volatileVersion = version
  }

  /** A member that left after the write counts as a receiver, because a leaving member sends no confirmation. */
  areHeldBy({ replication, liveness, state }: Member): boolean {
    if (replication.ackedVersion >= this.#volatileVersion) return true
    return state === 'left' && liveness.stoppedAt >= this.#volatileAt
  }

  /** The receipt of a member outlasts the member. */
  forgot(member: Member): void {
    if (!this.areHeldBy(member)) return
    if (this.#losableVersion === this.#volatileVersion) this.#losableVersion = 0
    this.#volatileVersion = 0
  }

  /** The stop has reported what was lost, so the next incarnation does not report it again. */
  left(): void {
    this.#eventVersion = this.#losableVersion = this.#volatileVersion = 0
  }
}
