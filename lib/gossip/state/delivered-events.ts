import { dropOldest } from '../../common/pure/bounded.js'
import { Reader, Writer } from '../wire/bytes.js'
import { getIdentity } from '../identity.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

/**
 * Key under which an incarnation names the former ones whose events it repeats, with the same numbers. A peer whose
 * clock went back begins a new incarnation in the middle of its run.
 */
export const formerIncarnationsKey = '\0vformer'
/** Most former incarnations that are named. */
const maxFormerIncarnations = 16

/**
 * How far this peer has heard the events of logs that it no longer holds. A log can return with events that still last:
 * after a long partition, or when this peer stops and starts.
 */
export class DeliveredEvents {
  /** By id of the incarnation: the number of the latest event, and until when any of them lasts. */
  readonly #unexpired = new Map<number, { readonly sequence: number; readonly until: number }>()
  /** Those whose events have ended here. They can last longer elsewhere. Bounded by `maxForgottenMembers`. */
  readonly #expired = new Map<number, number>()
  readonly #maxUnexpired: number

  constructor(maxUnexpired: number) {
    this.#maxUnexpired = maxUnexpired
  }

  /** A log is dropped. */
  remember(id: number, sequence: number, until: number, now: number): void {
    if (sequence === 0) return
    const before = this.#unexpired.get(id)
    this.#unexpired.set(id, {
      sequence: Math.max(sequence, this.#sequenceOf(id)),
      until: Math.max(until, before?.until ?? until),
    })
    this.#expired.delete(id)
    // Checking all of them each time would be quadratic when many logs go at once.
    if (this.#unexpired.size % thresholds.maxForgottenMembers === 0 || this.#unexpired.size > this.#maxUnexpired)
      this.#sweep(now)
  }

  #sweep(now: number): void {
    for (const [id, { sequence, until }] of this.#unexpired) {
      if (until > now && this.#unexpired.size <= this.#maxUnexpired) continue
      this.#unexpired.delete(id)
      this.#expired.set(id, sequence)
      if (dropOldest(this.#expired, thresholds.maxForgottenMembers)) crossings.maxForgottenMembers++
    }
  }

  /** Number of the latest event that was heard of any of these incarnations; 0: none. */
  latestSequence(name: string, incarnations: readonly number[]): number {
    if (this.#unexpired.size === 0 && this.#expired.size === 0) return 0
    return Math.max(0, ...incarnations.map((incarnation) => this.#sequenceOf(getIdentity(name, incarnation).id)))
  }

  #sequenceOf(id: number): number {
    return this.#unexpired.get(id)?.sequence ?? this.#expired.get(id) ?? 0
  }
}

/** The value of {@link formerKey}. */
export function encodeIncarnations(incarnations: readonly number[]): Uint8Array {
  const writer = new Writer()
  for (const incarnation of incarnations.slice(-maxFormerIncarnations)) writer.varint(incarnation)
  return writer.take()
}

/** Never throws: the numbers before a malformed one count. */
export function decodeIncarnations(bytes: Uint8Array | undefined): number[] {
  const incarnations: number[] = []
  const reader = new Reader(bytes ?? new Uint8Array(0))
  try {
    while (reader.left > 0 && incarnations.length < maxFormerIncarnations) incarnations.push(reader.counter())
  } catch {
    // See above.
  }
  return incarnations
}
