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
/** A call must have this factor more time left than the last one ran. */
const margin = 1.25
/** Fewer expiries may be single slow calls, which show nothing about the calls behind them. */
const expiriesMin = 3

/** A failure just before the deadline counts too: the caller's timer, or that of a nested call, may fire first. */
export function hasExpired({ arrivedAt, dueAt }: CallTimes, how: Ending, now: number): boolean {
  return now >= dueAt - (how === 'returned' || dueAt === Infinity ? 0 : (dueAt - arrivedAt) * smallShare)
}

/** Whether a call that begins at this time has lost so much of its timeout that a backlog may make it expire. */
export function hasWaitedLong({ arrivedAt, dueAt }: CallTimes, at: number): boolean {
  return at - arrivedAt > (dueAt - arrivedAt) / 3
}

/**
 * Decides which calls of a backlog have too little time left to begin. Without that, each call begins just before its
 * deadline and its work is dropped, so the backlog never ends. It looks only at times, so the backlog may be in any
 * queue, also in that of a blocked event loop.
 *
 * It acts only on lasting overload: for half a timeout, calls have waited long and then expired while they ran. A call
 * is then shed if it has less time left than the last one needed. Successes in between prove no recovery, so the
 * overload counts as over only after two timeouts without an expired or shed call.
 */
export class Shedder {
  readonly #firstExpiryAt: number
  #lastExpiryAt = -Infinity
  #expiries = 0
  #endsAt = 0
  /** The timeout of the call that expired last. */
  #timeoutMs = 0
  #needMs = 0
  /** From a shed call until the queue is empty, calls need half of the timeout, for waits that this peer cannot see. */
  #isDraining = false

  /** Called when a call's handler has ended. Returns the shedder for the next calls; undefined without an overload. */
  static after(shedder: Shedder | undefined, call: CallTimes, how: Ending, now: number): Shedder | undefined {
    const present = shedder !== undefined && now < shedder.#endsAt ? shedder : undefined
    if (hasExpired(call, how, now)) {
      return hasWaitedLong(call, call.beganAt) ? (present ?? new Shedder(now)).#expired(call, now) : present
    }
    if (present === undefined || how === 'aborted') return present
    present.#needMs = Math.min((now - call.beganAt) * margin, present.#timeoutMs)
    present.#isDraining &&= hasWaited(call, call.beganAt)
    return present
  }

  private constructor(now: number) {
    this.#firstExpiryAt = now
  }

  sheds(call: CallTimes, now: number): boolean {
    const halfMs = this.#timeoutMs / 2
    const isLasting = this.#expiries >= expiriesMin && this.#lastExpiryAt - this.#firstExpiryAt >= halfMs
    if (!isLasting || now >= this.#endsAt || !hasWaited(call, now)) return false
    if (call.dueAt - now >= Math.max(this.#needMs, this.#isDraining ? halfMs : 0)) return false
    this.#isDraining = true
    this.#endsAt = now + 2 * this.#timeoutMs
    return true
  }

  #expired({ arrivedAt, beganAt, dueAt }: CallTimes, now: number): this {
    // Calls that ran concurrently count as one expiry, so that a single stall does not start the shedding.
    if (beganAt < this.#lastExpiryAt) return this
    this.#expiries++
    this.#lastExpiryAt = now
    this.#timeoutMs = dueAt - arrivedAt
    this.#needMs = Math.min((now - beganAt) * margin, this.#timeoutMs)
    this.#endsAt = now + 2 * this.#timeoutMs
    return this
  }
}

function hasWaited({ arrivedAt, dueAt }: CallTimes, at: number): boolean {
  return at - arrivedAt > (dueAt - arrivedAt) * smallShare
}
