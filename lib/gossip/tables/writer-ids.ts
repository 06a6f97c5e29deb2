import type { Random } from '../../common/pure/random.js'
import type { Member } from '../membership/member.js'
import { Malformed, type Reader, type Writer } from '../wire/bytes.js'

/**
 * The maximum number of unused writer IDs that a peer holds, and of IDs in a message. Any additional ones are
 * discarded.
 */
export const maxSpareIds = 1_024
/** An ID consists of two 32-bit numbers in base 36. */
const maxIdBytes = 14
const idPattern = /^[0-9a-z]{2,}$/

/**
 * A joining peer's request for a counter writer ID. `holder` is the member that was asked for one. `id` is set when the
 * ID arrives, but can't be used until that member's tables have been fetched.
 */
export interface IdRequest {
  readonly holder: Member
  id?: string
}

/**
 * The writer IDs that this process holds. A counter's shares are keyed by writer ID, so two processes with the same ID
 * would overwrite each other's increments. Only the `counterHandoff` option moves IDs between processes; see
 * `id-handoff.ts`.
 *
 * The local tables always have the latest shares for every ID in this object. Both the IDs and the tables are retained
 * when the peer stops.
 */
export class WriterIds {
  /** Whether this process generated a writer ID before joining the cluster. */
  hasCreatedIdBeforeJoin = false
  readonly #random: Random
  #currentId: string | undefined
  /**
   * The ID that this process generated, until `retireCurrentId` turns it into a spare. It is reused after `stop()` and
   * `start()`.
   */
  #createdId: string | undefined
  /**
   * The unused (spare) IDs. The most recently added one is used first, so that rarely used counters have shares under
   * as few IDs as possible.
   */
  readonly #spareIds: string[] = []
  #hasJoined = false

  constructor(random: Random) {
    this.#random = random
  }

  /** Returns the writer ID to use for a counter increment, and chooses it on first use. */
  getOrAssignId(): string {
    return (this.#currentId ??= (this.#hasJoined ? this.#spareIds.pop() : undefined) ?? this.#create())
  }

  #create(): string {
    const part = (): string => this.#random.below(2 ** 32).toString(36)
    this.hasCreatedIdBeforeJoin ||= !this.#hasJoined
    return (this.#createdId ??= part() + part())
  }

  get all(): string[] {
    const created = this.#createdId === this.#currentId ? undefined : this.#createdId
    return this.#spareIds.concat(this.#currentId ?? [], created ?? [])
  }

  get spareCount(): number {
    return this.#spareIds.length
  }

  /**
   * Whether this peer should request a writer ID from another peer. Otherwise, it would have to generate a new ID, or
   * keep the one that it generated before joining.
   */
  get needsId(): boolean {
    return this.spareCount === 0 && (!this.#hasJoined || this.#currentId === undefined)
  }

  /**
   * Called when the peer has joined. Switches to an unused (spare) writer ID, if there is one. Using it any earlier
   * would be unsafe: the peer might not know yet that the ID's counter shares have been deleted, and an increment would
   * bring them back.
   */
  onJoined(): void {
    if (!this.#hasJoined) this.#currentId = this.#spareIds.pop() ?? this.#currentId
    this.#hasJoined = true
  }

  /**
   * Stops using the current ID, and makes it a spare that can be handed off to another peer. Its counter shares then no
   * longer change, even if the application restarts the peer and increments a counter.
   *
   * An ID that was generated before the join isn't handed off. It has shares in only a few counters, and the next
   * process to use it would add a share to every counter.
   */
  retireCurrentId(): void {
    const retired = this.#hasJoined ? this.#currentId : undefined
    this.#hasJoined = false
    if (retired === undefined) return
    this.#currentId = undefined
    if (retired === this.#createdId) this.#createdId = undefined
    this.addSpares([retired])
  }

  /** Accepts a requested ID. If it arrives after the join, it replaces the ID that was created in the meantime. */
  acceptId(id: string): void {
    if (this.#spareIds.includes(id)) return
    if (this.#hasJoined) this.#currentId = id
    else this.addSpares([id])
  }

  addSpares(ids: readonly string[]): void {
    for (const id of ids) {
      if (this.#spareIds.length < maxSpareIds && id !== this.#currentId && !this.#spareIds.includes(id))
        this.#spareIds.push(id)
    }
  }

  /** Removes and returns up to `count` spares. */
  takeSpares(count: number): string[] {
    return this.#spareIds.splice(Math.max(0, this.#spareIds.length - count))
  }
}

export function writeIds(writer: Writer, ids: readonly string[]): void {
  writer.varint(ids.length)
  for (const id of ids) writer.text(id)
}

/** Reads a list of writer IDs. Throws `Malformed`. */
export function readIds(reader: Reader): string[] {
  return Array.from({ length: reader.length(maxSpareIds) }, () => {
    const id = reader.uncachedText(maxIdBytes)
    if (!idPattern.test(id)) throw new Malformed('not a writer ID')
    return id
  })
}
