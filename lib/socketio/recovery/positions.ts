import type { Clock } from '../../common/time/clock.js'

/** The number of a server's latest packet, and the age of that packet. Ages need no agreement between clocks. */
export type Position = readonly [uid: string, number: number, ageMs: number]

/** Packets of one sender that will not arrive. */
export interface PacketGap {
  readonly uid: string
  /** Number of the last of them, and the latest time at which it can have been sent. */
  readonly number: number
  readonly at: number
  /** Whether the sender was unknown so far. */
  readonly isFirstContact: boolean
}

/**
 * The number given to a packet that is addressed to sockets of its sender. Its loss is no gap for other servers, which
 * get it only because any socket may join the room of another. Release 1.2.0 delivers a packet whose number lies
 * between 0 and 1.
 */
export const untrackedSequence = 0.5

/** Beyond this number of senders, the one that has been silent longest is forgotten. */
const maxSenders = 4_096

/** Each server numbers its packets without gaps. This table has the latest number of each, and finds the gaps. */
export class SequenceTracker {
  /** Called before the packet behind a gap is delivered. */
  onGap: (gap: PacketGap) => void = () => undefined
  readonly #uid: string
  readonly #clock: Clock
  readonly #senders = new Map<string, { number: number; at: number }>()
  #sequence = 0
  /** When the latest own packet for clients of other servers was sent; undefined if the time is not taken. */
  #sentAt: number | undefined

  /** @param isTimed whether the caller reports its packets by {@link Positions.stamp} */
  constructor(uid: string, clock: Clock, isTimed: boolean) {
    this.#uid = uid
    this.#clock = clock
    if (isTimed) this.#sentAt = -Infinity
  }

  /** Number of the next own packet. It is used up by {@link Positions.sent}, so a packet that throws leaves no gap. */
  get next(): number {
    return this.#sequence + 1
  }

  markSent(): void {
    this.#sequence++
  }

  /** Notes the time of an own packet that clients of other servers may get. */
  recordSendTime(): void {
    this.#sentAt = this.#clock.now()
  }

  get own(): Position {
    return [this.#uid, this.#sequence, this.#sentAt === undefined ? 0 : this.#clock.now() - this.#sentAt]
  }

  /** The positions of other servers, as far as `isWanted` chooses them. */
  others(predicate: (position: Position) => boolean): Position[] {
    const now = this.#clock.now()
    return [...this.#senders].map(([uid, { number, at }]): Position => [uid, number, now - at]).filter(predicate)
  }

  lastSequence(uid: string): number {
    return uid === this.#uid ? this.#sequence : (this.#senders.get(uid)?.number ?? 0)
  }

  recordArrival(uid: string, number: number): void {
    const now = this.#clock.now()
    this.#skipTo(uid, number - 1, now)
    if (number > this.lastSequence(uid)) this.#set(uid, number, now)
  }

  /** Takes a position up to which no more packets will arrive. */
  advanceTo([uid, number, ageMs]: Position): void {
    if (uid !== this.#uid) this.#skipTo(uid, number, this.#clock.now() - ageMs)
  }

  #skipTo(uid: string, number: number, at: number): void {
    const known = this.#senders.get(uid)
    if (known !== undefined && number <= known.number) return
    this.#set(uid, number, at)
    if (number > 0) this.onGap({ uid, number, at, isFirstContact: known === undefined })
  }

  #set(uid: string, number: number, at: number): void {
    this.#senders.set(uid, { number, at })
    if (this.#senders.size <= maxSenders) return
    const [oldestSender] = [...this.#senders].reduce((a, b) => (b[1].at < a[1].at && b[0] !== uid ? b : a))
    this.#senders.delete(oldestSender)
  }
}
