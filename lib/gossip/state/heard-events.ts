import { dropOldest } from '../../common/pure/bounded.js'
import { Reader, Writer } from '../wire/bytes.js'
import { identify } from '../identity.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

/**
 * Key under which an incarnation names the former ones whose events it repeats, with the same numbers. A peer whose
 * clock went back begins a new incarnation in the middle of its run.
 */
export const formerKey = '\0vformer'
/** Most former incarnations that are named. */
const formerMax = 16

/**
 * How far this peer has heard the events of logs that it no longer holds. A log can return with events that still last:
 * after a long partition, or when this peer stops and starts.
 */
export class HeardEvents {
  /** By id of the incarnation: the number of the latest event, and until when any of them lasts. */
  readonly #lasting = new Map<number, { readonly sequence: number; readonly until: number }>()
  /** Those whose events have ended here. They can last longer elsewhere. Bounded by `forgottenMax`. */
  readonly #ended = new Map<number, number>()
  readonly #lastingMax: number

  constructor(lastingMax: number) {
    this.#lastingMax = lastingMax
  }

  /** A log is dropped. */
  remember(id: number, sequence: number, until: number, now: number): void {
    if (sequence === 0) return
    const before = this.#lasting.get(id)
    this.#lasting.set(id, {
      sequence: Math.max(sequence, this.#sequenceOf(id)),
      until: Math.max(until, before?.until ?? until),
    })
    this.#ended.delete(id)
    // Checking all of them each time would be quadratic when many logs go at once.
    if (this.#lasting.size % thresholds.forgottenMax === 0 || this.#lasting.size > this.#lastingMax) this.#sweep(now)
  }

  #sweep(now: number): void {
    for (const [id, { sequence, until }] of this.#lasting) {
      if (until > now && this.#lasting.size <= this.#lastingMax) continue
      this.#lasting.delete(id)
      this.#ended.set(id, sequence)
      if (dropOldest(this.#ended, thresholds.forgottenMax)) crossings.forgottenMax++
    }
  }

  /** Number of the latest event that was heard of any of these incarnations; 0: none. */
  latest(name: string, incarnations: readonly number[]): number {
    if (this.#lasting.size === 0 && this.#ended.size === 0) return 0
    return Math.max(0, ...incarnations.map((incarnation) => this.#sequenceOf(identify(name, incarnation).id)))
  }

  #sequenceOf(id: number): number {
    return this.#lasting.get(id)?.sequence ?? this.#ended.get(id) ?? 0
  }
}

/** The value of {@link formerKey}. */
export function encodeFormer(incarnations: readonly number[]): Uint8Array {
  const writer = new Writer()
  for (const incarnation of incarnations.slice(-formerMax)) writer.varint(incarnation)
  return writer.take()
}

/** Never throws: the numbers before a malformed one count. */
export function decodeFormer(bytes: Uint8Array | undefined): number[] {
  const incarnations: number[] = []
  const reader = new Reader(bytes ?? new Uint8Array(0))
  try {
    while (reader.left > 0 && incarnations.length < formerMax) incarnations.push(reader.counter())
  } catch {
    // See above.
  }
  return incarnations
}
