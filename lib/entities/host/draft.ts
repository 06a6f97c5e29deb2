import { decodeValue } from '../../common/codec/values.js'
import type { Turn } from '../turn.js'
import { frozen } from './plain.js'
import { bytesOf, isChanged, type Snapshot } from './snapshots.js'

/** Bounds the memory of a method that keeps changing the state while a timer keeps reading it. */
const snapshotsMax = 32

/**
 * The changes and events of the running turn. They take effect together when it succeeds.
 *
 * All code reads the draft and emits into it, but only code in the turn's async context may change it. Other code is
 * stray: a callback that the turn awaits, a timer, or the rest of a method that has failed. The host cannot tell which,
 * so it may neither store nor drop a stray change. Stray code gets snapshots, and a changed snapshot fails the turn.
 */
export class Draft {
  readonly turn: Turn
  /** The encoded state that the turn began with; after `delete()`, the initial state. */
  base: Uint8Array
  isDeleted = false
  /** Undefined until the turn uses the state. */
  copy: { value: unknown } | undefined
  /** Undefined unless the turn has set it. */
  isKept: boolean | undefined
  events: { readonly bytes: Uint8Array; readonly isStray: boolean }[] | undefined
  /** Counted apart, so that a timer cannot use up the limit of a method. */
  eventBytes = 0
  strayEventBytes = 0
  /** Whether stray code has seen a change, or was refused one. Its events may then report that change. */
  isExposed = false
  /** Oldest first. */
  #snapshots: Snapshot[] | undefined
  #isSpoiled = false

  constructor(turn: Turn, base: Uint8Array) {
    this.turn = turn
    this.base = base
  }

  /** Whether stray code may have made a change that the draft lacks. */
  get isSpoiled(): boolean {
    return this.#isSpoiled || this.#snapshots?.some(isChanged) === true
  }

  /** Whether dropping the draft undoes nothing that an event could report. */
  get isBlank(): boolean {
    if (this.isDeleted || this.isExposed || this.isSpoiled) return false
    return this.copy === undefined || !isChanged({ value: this.copy.value, bytes: this.base })
  }

  /** Returns a copy of the present state for stray code. */
  snapshot(refuse: () => never): unknown {
    const snapshots = (this.#snapshots ??= [])
    const last = snapshots.at(-1)
    const present = this.copy === undefined ? this.base : bytesOf(this.copy.value, last?.bytes ?? this.base)
    // a state that cannot be encoded fails the turn, as an error in a timer would end the process
    if (present === undefined) this.#isSpoiled = true
    const bytes = present ?? this.base
    if (bytes === last?.bytes) return last.value
    if (bytes !== this.base) this.isExposed = true
    if (snapshots.length === snapshotsMax) {
      const oldest = snapshots.shift() as Snapshot
      if (isChanged(oldest)) this.#isSpoiled = true
      else frozen(oldest.value, refuse)
    }
    const value = decodeValue(bytes)
    snapshots.push({ value, bytes })
    return value
  }
}
