import { dropOldest } from '../../common/pure/bounded.js'
import { Reader, Writer } from '../wire/bytes.js'
import { getIdentity } from '../identity.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'

/**
 * The key under which a peer lists its earlier incarnations whose events it has carried over, with the same sequence
 * numbers. Events are carried over when a running peer has to start a new incarnation because its clock was set back.
 */
export const formerIncarnationsKey = '\0vformer'
/** Maximum number of former incarnations to list. */
const maxFormerIncarnations = 16

/**
 * Remembers the last event that was delivered from each log that this peer has removed, so that no event is delivered
 * twice. A log can come back with unexpired events after a long partition, or when this peer is stopped and restarted.
 */
export class DeliveredEvents {
  /** By log ID: the sequence number of the latest event, and when the last of the log's events expires. */
  readonly #unexpiredByLogId = new Map<number, { readonly sequence: number; readonly until: number }>()
  /**
   * By log ID, the sequence number of the latest event, for logs whose events have all expired locally or that didn't
   * fit in `#unexpiredByLogId`. Those events might not have expired on other peers yet. Bounded by
   * `maxForgottenMembers`.
   */
  readonly #expiredByLogId = new Map<number, number>()
  readonly #maxUnexpired: number

  constructor(maxUnexpired: number) {
    this.#maxUnexpired = maxUnexpired
  }

  /**
   * Records the last delivered event of a log that is being removed. `until` is when the last of its events expires.
   */
  remember(id: number, sequence: number, until: number, now: number): void {
    if (sequence === 0) return
    const before = this.#unexpiredByLogId.get(id)
    this.#unexpiredByLogId.set(id, {
      sequence: Math.max(sequence, this.#getDeliveredSequence(id)),
      until: Math.max(until, before?.until ?? until),
    })
    this.#expiredByLogId.delete(id)
    // Sweeping on every call would take quadratic time when many logs are dropped together.
    if (
      this.#unexpiredByLogId.size % thresholds.maxForgottenMembers === 0 ||
      this.#unexpiredByLogId.size > this.#maxUnexpired
    )
      this.#sweep(now)
  }

  #sweep(now: number): void {
    for (const [id, { sequence, until }] of this.#unexpiredByLogId) {
      if (until > now && this.#unexpiredByLogId.size <= this.#maxUnexpired) continue
      this.#unexpiredByLogId.delete(id)
      this.#expiredByLogId.set(id, sequence)
      if (dropOldest(this.#expiredByLogId, thresholds.maxForgottenMembers)) thresholdHits.maxForgottenMembers++
    }
  }

  /** Returns the highest sequence number delivered from any of these incarnations, or 0 if there is none. */
  latestSequence(name: string, incarnations: readonly number[]): number {
    if (this.#unexpiredByLogId.size === 0 && this.#expiredByLogId.size === 0) return 0
    return Math.max(
      0,
      ...incarnations.map((incarnation) => this.#getDeliveredSequence(getIdentity(name, incarnation).id)),
    )
  }

  #getDeliveredSequence(id: number): number {
    return this.#unexpiredByLogId.get(id)?.sequence ?? this.#expiredByLogId.get(id) ?? 0
  }
}

/** Encodes the value of {@link formerIncarnationsKey}. */
export function encodeIncarnations(incarnations: readonly number[]): Uint8Array {
  const writer = new Writer()
  for (const incarnation of incarnations.slice(-maxFormerIncarnations)) writer.varint(incarnation)
  return writer.take()
}

/** Decodes the value of {@link formerIncarnationsKey}. Never throws. */
export function decodeIncarnations(bytes: Uint8Array | undefined): number[] {
  const incarnations: number[] = []
  const reader = new Reader(bytes ?? new Uint8Array(0))
  try {
    while (reader.left > 0 && incarnations.length < maxFormerIncarnations) incarnations.push(reader.counter())
  } catch {
    // Keep the numbers that precede the malformed one.
  }
  return incarnations
}
