import type { Clock } from '../../common/time/clock.js'

/**
 * The sequence number and age of the latest packet that a server has sent. Using an age rather than a timestamp means
 * that the servers' clocks don't need to agree.
 */
export type SenderPosition = readonly [uid: string, number: number, ageMs: number]

/** A range of packets from one sender that will never arrive. */
export interface PacketGap {
  readonly uid: string
  /**
   * `number` is the last missing sequence number, and `at` is the latest time at which that packet could have been
   * sent.
   */
  readonly number: number
  readonly at: number
  /** Whether the sender was previously unknown. */
  readonly isFirstContact: boolean
}

/**
 * A placeholder sequence number for a packet that is addressed only to sockets on the sending server. Losing such a
 * packet isn't treated as a gap. It is only sent to other servers in case one of their sockets has joined the target
 * socket's room. The value is part of the wire format, and can't collide with a real number, which is an integer.
 */
export const untrackedSequence = 0.5

/** Maximum number of senders to track. Beyond that, the one that has been silent the longest is evicted. */
const maxSenders = 4_096

/**
 * Tracks the latest sequence number from each server, and detects gaps. Every server numbers its packets consecutively.
 */
export class SequenceTracker {
  /** Called when a gap is detected, before any packet that follows the gap is delivered. */
  onGap: (gap: PacketGap) => void = () => undefined
  readonly #uid: string
  readonly #clock: Clock
  readonly #senders = new Map<string, { number: number; at: number }>()
  #sequence = 0
  /** When this server last sent a packet for other servers' clients. Undefined if send times aren't tracked. */
  #lastSentAt: number | undefined

  /**
   * @param isTimed whether to track send times, which the caller then reports with
   *   {@link SequenceTracker.recordSendTime}
   */
  constructor(uid: string, clock: Clock, isTimed: boolean) {
    this.#uid = uid
    this.#clock = clock
    if (isTimed) this.#lastSentAt = -Infinity
  }

  /**
   * The sequence number for this server's next packet. It is consumed only by {@link SequenceTracker.markSent}, so a
   * send that throws leaves no gap.
   */
  get nextSequence(): number {
    return this.#sequence + 1
  }

  markSent(): void {
    this.#sequence++
  }

  /** Records the send time of a local packet that other servers' clients might receive. */
  recordSendTime(): void {
    this.#lastSentAt = this.#clock.now()
  }

  get ownPosition(): SenderPosition {
    return [this.#uid, this.#sequence, this.#lastSentAt === undefined ? 0 : this.#clock.now() - this.#lastSentAt]
  }

  /** Returns the other servers' positions that satisfy `predicate`. */
  otherPositions(predicate: (position: SenderPosition) => boolean): SenderPosition[] {
    const now = this.#clock.now()
    return [...this.#senders].map(([uid, { number, at }]): SenderPosition => [uid, number, now - at]).filter(predicate)
  }

  lastSequence(uid: string): number {
    return uid === this.#uid ? this.#sequence : (this.#senders.get(uid)?.number ?? 0)
  }

  recordArrival(uid: string, number: number): void {
    const now = this.#clock.now()
    this.#skipTo(uid, number - 1, now)
    if (number > this.lastSequence(uid)) this.#setSenderPosition(uid, number, now)
  }

  /**
   * Advances a sender's sequence number, and reports a gap if this skips any packets. Call this only when the packets
   * up to that number can no longer arrive.
   */
  advanceTo([uid, number, ageMs]: SenderPosition): void {
    if (uid !== this.#uid) this.#skipTo(uid, number, this.#clock.now() - ageMs)
  }

  #skipTo(uid: string, number: number, at: number): void {
    const known = this.#senders.get(uid)
    if (known !== undefined && number <= known.number) return
    this.#setSenderPosition(uid, number, at)
    if (number > 0) this.onGap({ uid, number, at, isFirstContact: known === undefined })
  }

  #setSenderPosition(uid: string, number: number, at: number): void {
    this.#senders.set(uid, { number, at })
    if (this.#senders.size <= maxSenders) return
    const [oldestSender] = [...this.#senders].reduce((a, b) => (b[1].at < a[1].at && b[0] !== uid ? b : a))
    this.#senders.delete(oldestSender)
  }
}
