/** The times of a call, on the peer's clock. */
export interface CallTimes {
  readonly arrivedAt: number
  readonly beganAt: number
  /** Infinity for no deadline. */
  readonly dueAt: number
}

export type Ending = 'returned' | 'threw' | 'aborted'

/** Times that differ by less than this share of a call's timeout count as equal. */
const smallShare = 0.05
/** A call must have this factor more time left than an expired call ran. */
const margin = 1.25

/** A failure just before the deadline counts too: the caller's timer, or that of a nested call, may fire first. */
export function hasExpired({ arrivedAt, dueAt }: CallTimes, how: Ending, now: number): boolean {
  return now >= dueAt - (how === 'returned' || dueAt === Infinity ? 0 : (dueAt - arrivedAt) * smallShare)
}

/** Whether shedding a call makes room for a fresh call. A burst with no later calls ends by itself, and is not shed. */
export function makesRoom({ arrivedAt, dueAt }: CallTimes, lastArrivalAt: number, now: number): boolean {
  const timeoutMs = dueAt - arrivedAt
  return lastArrivalAt - arrivedAt > timeoutMs * smallShare && now - lastArrivalAt < timeoutMs / 2
}

/**
 * Decides which calls of a backlog have too little time left to begin. Without that, each call begins just before its
 * deadline and its work is dropped, so the backlog never ends. It looks only at times, so the backlog may be in any
 * queue, also in that of a blocked event loop.
 *
 * Shedding begins when two calls have expired in a row, and the next has hardly more time than the second one ran. A
 * call must then have half of the timeout left, which also covers waits that this peer cannot see. Each further expiry
 * halves the wait that is allowed.
 */
export class Shedder {
  /** The time that a call must have left after a wait. */
  #needMs = 0
  /** A call with more time left than this does not set off the shedding. Infinity once a call has been shed. */
  #doubtMs = 0
  #expiredAt: number
  /** The timeout of the call that expired last. */
  #timeoutMs = 0

  /**
   * Called when a call's handler has ended. Returns the shedder for the next calls: none before the first expiry, and
   * none once the backlog has ended.
   */
  static after(shedder: Shedder | undefined, call: CallTimes, how: Ending, now: number): Shedder | undefined {
    if (hasExpired(call, how, now)) return shedder === undefined ? new Shedder(now) : shedder.#expired(call, now)
    if (shedder === undefined || how === 'aborted') return shedder
    const hasWaited = call.beganAt - call.arrivedAt > shedder.#timeoutMs * smallShare
    return shedder.#doubtMs === Infinity && hasWaited ? shedder : undefined
  }

  private constructor(now: number) {
    this.#expiredAt = now
  }

  sheds(call: CallTimes, lastArrivalAt: number, now: number): boolean {
    if (call.dueAt - now >= Math.min(this.#needMs, this.#doubtMs) || !makesRoom(call, lastArrivalAt, now)) return false
    this.#doubtMs = Infinity
    return true
  }

  #expired({ arrivedAt, beganAt, dueAt }: CallTimes, now: number): this {
    // Calls that ran concurrently count as one expiry, so that a single stall does not start the shedding.
    if (beganAt < this.#expiredAt) return this
    const [timeoutMs, ampleMs] = [dueAt - arrivedAt, (now - beganAt) * margin]
    // a call that hangs for all its time shows nothing about the time that others need
    this.#needMs = Math.max(this.#needMs, (this.#needMs + timeoutMs) / 2, ampleMs < timeoutMs ? ampleMs : 0)
    this.#doubtMs = Math.max(this.#doubtMs, ampleMs)
    this.#timeoutMs = timeoutMs
    this.#expiredAt = now
    return this
  }
}
