/** The times of a call that has begun, on the peer's clock. */
export interface CallTimes {
  readonly arrivedAt: number
  readonly beganAt: number
  /** Infinity for no deadline. */
  readonly dueAt: number
}

/** A call that fails in this last share of its time has expired: its caller or its own code may notice that first. */
const earlyShare = 0.05
/** Of its time, a call needs at least this share once shedding has begun, so that its answer arrives too. */
const leastShare = 0.1
/** What is left of the needed time after a quick call. */
const decay = 0.95

/**
 * Decides which calls of one backlog have too little time left to begin. Without that, each call of a long backlog
 * begins just before its deadline and its work is dropped, so the backlog never ends.
 *
 * One call that expires proves nothing about the others. So shedding begins only when a call that began after that
 * expires too, and none has ended in time meanwhile. A shedder lasts as long as its backlog.
 */
export class Shedder {
  /** The time that a waiting call must have left. */
  #needMs = 0
  /** When the first call expired since one has ended in time. */
  #expiredAt = Infinity

  /** Whether a call has reached its deadline while it ran. */
  static hasExpired({ arrivedAt, dueAt }: CallTimes, hasFailed: boolean, now: number): boolean {
    return dueAt !== Infinity && now >= dueAt - (hasFailed ? (dueAt - arrivedAt) * earlyShare : 0)
  }

  isHopeless(dueAt: number, now: number): boolean {
    return dueAt - now < this.#needMs
  }

  /** The code of a call has ended. @param hasFailed whether it threw or was aborted */
  ended(call: CallTimes, hasFailed: boolean, now: number): void {
    // code that heeds its signal shows only that it needs more than it had
    const ampleMs = 2 * (now - call.beganAt)
    if (Shedder.hasExpired(call, hasFailed, now)) {
      const timeoutMs = call.dueAt - call.arrivedAt
      if (this.#needMs > 0 || this.#expiredAt <= call.beganAt) {
        this.#needMs = Math.max(this.#needMs, Math.min(timeoutMs, Math.max(ampleMs, timeoutMs * leastShare)))
      }
      this.#expiredAt = Math.min(this.#expiredAt, now)
    } else if (!hasFailed) {
      this.#expiredAt = Infinity
      this.#needMs = Math.min(this.#needMs, Math.max(this.#needMs * decay, ampleMs))
    }
  }
}
