/** The times of a call, on the peer's clock. */
export interface CallTimes {
  readonly arrivedAt: number
  readonly beganAt: number
  /** Infinity for no deadline. */
  readonly dueAt: number
}

/** Of a call's timeout: a shorter wait is none, and a failure so near the deadline is an expiry that came early. */
const smallShare = 0.05
/** A call needs this much more time than an expired one ran. */
const margin = 1.25

/**
 * Decides which calls of a backlog have too little time left to begin. Without that, each call begins just before its
 * deadline and its work is dropped, so the backlog never ends. It looks only at times, so the backlog may be in any
 * queue, also in that of a blocked event loop.
 *
 * One call that expires proves nothing about the others. So shedding begins when a call that began after that expires
 * too, and none has ended in time meanwhile. A call must then have half of that call's timeout left, which also covers
 * waits that this peer cannot see. Each further expiry halves the wait that is allowed.
 */
export class Shedder {
  /** The time that a call must have left after a wait. */
  #needMs = 0
  #expiredAt: number
  /** Of the last call that has expired. */
  #timeoutMs = 0

  /**
   * The code of a call has ended. Returns the shedder for the next calls: none before the first expiry, and none once
   * the backlog has ended.
   */
  static after(
    shedder: Shedder | undefined,
    call: CallTimes,
    how: 'returned' | 'threw' | 'aborted',
    now: number,
  ): Shedder | undefined {
    const timeoutMs = call.dueAt - call.arrivedAt
    const earlyMs = how === 'returned' || timeoutMs === Infinity ? 0 : timeoutMs * smallShare
    if (now >= call.dueAt - earlyMs) return shedder === undefined ? new Shedder(now) : shedder.#expired(call, now)
    if (shedder === undefined || how === 'aborted') return shedder
    const hasWaited = call.beganAt - call.arrivedAt > shedder.#timeoutMs * smallShare
    return shedder.#needMs > 0 && hasWaited ? shedder : undefined
  }

  private constructor(now: number) {
    this.#expiredAt = now
  }

  isHopeless({ arrivedAt, dueAt }: CallTimes, now: number): boolean {
    return dueAt - now < this.#needMs && now - arrivedAt > (dueAt - arrivedAt) * smallShare
  }

  #expired({ arrivedAt, beganAt, dueAt }: CallTimes, now: number): this {
    // calls that ran side by side count once
    if (beganAt < this.#expiredAt) return this
    const [timeoutMs, ampleMs] = [dueAt - arrivedAt, (now - beganAt) * margin]
    // a call that hangs for all its time shows nothing about the time that others need
    this.#needMs = Math.max(this.#needMs, (this.#needMs + timeoutMs) / 2, ampleMs < timeoutMs ? ampleMs : 0)
    this.#timeoutMs = timeoutMs
    this.#expiredAt = now
    return this
  }
}
