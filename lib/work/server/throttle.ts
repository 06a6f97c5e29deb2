import { outsideRequest } from '../../common/async/context.js'
import { deferred, within } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import type { Handler } from '../types.js'
import { type CallTimes, type Ending, hasExpired, hasWaitedLong } from './shedder.js'

/** Resolves to true once the event loop that runs the handlers has turned, and to false if it gives up waiting. */
export type Probe = () => Promise<boolean>

/** Shares of the timeout: the lag that counts as blocked, and the lag that the running calls may cause. */
const blockedShare = 1 / 8
const lagShareMax = 1 / 4
/** Shares of the timeout: the lag of a process that counts as free, and the lag that a harmless call may cause. */
const freeShare = 1 / 16
const harmlessShare = 1 / 64
/** Shares of the timeout: the time between two probes, and between two changes of the limit. */
const probeShare = 1 / 256
const roundShare = 1 / 4
/** So many calls must expire during one probe. Fewer are single slow calls, and no backlog. */
const expiriesMin = 3
/** A process that blocks again within so many timeouts shows that the limit was lifted too early. */
const relapseTimeouts = 5
/** After such a relapse, this factor lengthens the free time that lifts the limit, and lowers the harmless lag. */
const relapseCaution = 4
/** Shorter timeouts count as this long. Otherwise one impatient caller would make a healthy process seem blocked. */
const timeoutMsMin = 200

const probes = new WeakMap<Handler, Probe>()

/** Marks a handler that passes its calls to another process. */
export function withProbe(handler: Handler, probe: Probe): Handler {
  probes.set(handler, probe)
  return handler
}

/**
 * Begins fewer calls at a time while calls expire in a blocked process. Calls that have begun cannot be shed: they
 * would use up the process after their deadlines, and retries would keep that going. The backlog waits here instead.
 *
 * The limit follows the lag of the event loop, not the duration of calls. So handlers that only wait are not limited.
 */
export class Throttle {
  /** Whether calls must {@link enter} before they begin. */
  isOn = false
  readonly #probe: Probe | undefined
  readonly #clock: Clock
  /** The functions that begin the waiting calls, oldest first. */
  readonly #waiting = new Map<CallTimes, () => void>()
  readonly #running = new Set<CallTimes>()
  #limit = 0
  #expiries = 0
  #isFilling = false
  #onFinished: (() => void) | undefined
  /** Whether a probe has shown that the process is blocked. */
  #isBlocked = false
  /** The timeout of the call that expired last. That of a later, patient call would slow the recovery down. */
  #timeoutMs = timeoutMsMin
  #retriesEndAt = -Infinity
  /** The duration of the quickest call since the throttle came on; undefined before the first has ended. */
  #quickestMs: number | undefined
  #nextBeginAt = -Infinity
  /** When the limit was last lifted despite a backlog. */
  #liftedAt = -Infinity
  /** When a probe last found the process blocked, or a call that was not harmless. */
  #blockedAt = 0

  constructor(handler: Handler, clock: Clock) {
    this.#clock = clock
    this.#probe = probes.get(handler)
  }

  /**
   * The code of a call has ended. Turns the throttle on if the call has expired, here or probably at its caller.
   *
   * @param lagMs of this process. The call was read that much too late, and its answer leaves that much too late
   */
  ended(call: CallTimes, how: Ending, now: number, lagMs: number): void {
    const isStarved = lagMs > 0 && call.dueAt - now < 2 * lagMs && hasWaitedLong(call, call.beganAt)
    if (!isStarved && !hasExpired(call, how, now)) return
    this.#expiries++
    this.#timeoutMs = Math.max(call.dueAt - call.arrivedAt, timeoutMsMin)
    if (!this.isOn) void outsideRequest(() => this.#regulate(isStarved))
  }

  enter(call: CallTimes, begin: () => void): void {
    this.#waiting.set(call, begin)
    this.#fill()
  }

  /** A call has ended, whether or not it has entered. */
  leave(call: CallTimes, hasRun: boolean): void {
    if (!this.isOn || this.#waiting.delete(call) || !this.#running.delete(call)) return
    if (!hasRun) {
      this.#nextBeginAt -= this.#gapMs
      return this.#fill()
    }
    const now = this.#clock.now()
    // The deadline cuts a call short, so an expired call shows nothing about the time that calls need.
    if (!hasExpired(call, 'aborted', now)) this.#quickestMs = Math.min(this.#quickestMs ?? Infinity, now - call.beganAt)
    this.#onFinished?.()
  }

  /**
   * Whether to shed a call that has waited too long in a blocked process. Such a process reads calls late, and their
   * callers cancel first, so a `Shedder` may see no expiry.
   */
  sheds(call: CallTimes, lastArrivalAt: number, now: number): boolean {
    if (!this.#isBlocked || now - call.arrivedAt <= this.#slackMs(call.dueAt - call.arrivedAt) / 3) return false
    if (!makesRoom(call, lastArrivalAt, now)) return false
    this.#retriesEndAt = call.dueAt
    return true
  }

  /** Expected retries count as backlog, or the throttle would switch off whenever shedding empties the queue. */
  #hasBacklog(now: number): boolean {
    return this.#waiting.size > 0 || now < this.#retriesEndAt
  }

  /** The time between two beginnings. Calls that begin together would also block together, and then all await. */
  get #gapMs(): number {
    return this.#limit < 2 ? 0 : (this.#quickestMs ?? 0) / this.#limit
  }

  #fill(): void {
    if (this.#isFilling) return
    this.#isFilling = true
    const now = this.#clock.now()
    for (const [call, begin] of this.#waiting) {
      if (this.#running.size >= Math.floor(this.#limit) || now < this.#nextBeginAt) break
      this.#nextBeginAt = Math.max(this.#nextBeginAt, now - this.#timeoutMs * freeShare) + this.#gapMs
      this.#waiting.delete(call)
      this.#running.add(call)
      begin()
    }
    this.#isFilling = false
  }

  /** The part of a timeout that a call can lose by waiting and lag, and still finish. */
  #slackMs(timeoutMs: number): number {
    return Math.max(timeoutMs - (this.#quickestMs ?? 0), timeoutMs / 4)
  }

  /** The lag that the running calls may cause. While none expires, a lag that does not count as blocked is allowed. */
  get #lagMsMax(): number {
    const floorMs = this.#expiries === 0 ? this.#timeoutMs * blockedShare : 0
    return Math.max(this.#slackMs(this.#timeoutMs) * lagShareMax, floorMs)
  }

  async #regulate(isBlocked: boolean): Promise<void> {
    const clock = this.#clock
    const isRelapse = clock.now() - this.#liftedAt < relapseTimeouts * this.#timeoutMs
    this.isOn = true
    this.#limit = this.#expiries = 1
    /** The shortest lag. Other work of the process causes it, and a lower limit would only starve the calls. */
    let baseMs = await this.#lagSince(clock.now())
    this.#isBlocked = isBlocked || (baseMs > this.#timeoutMs * blockedShare && this.#expiries >= expiriesMin)
    // Until a call shows otherwise, it needs its whole timeout. So only fresh calls begin, and one can end in time.
    if (isRelapse) this.#quickestMs = this.#timeoutMs
    this.#blockedAt = clock.now()
    for (let calmRounds = 0; this.#isBlocked && calmRounds < 2;) {
      this.#expiries = 0
      const lagMs = await this.#round(isRelapse ? relapseCaution : 1)
      if (lagMs === undefined) break
      baseMs = Math.min(baseMs, lagMs)
      const room = lagMs === Infinity ? 0 : (baseMs + this.#lagMsMax) / lagMs
      // One calm round proves nothing: after a long lag, the backlog is still unread in the connections.
      calmRounds = room > 1 && this.#expiries === 0 && !this.#hasBacklog(clock.now()) ? calmRounds + 1 : 0
      this.#limit = Math.max(1, this.#limit / 2, this.#limit * Math.min(room, 2))
    }
    if (this.#isBlocked && this.#hasBacklog(clock.now())) this.#liftedAt = clock.now()
    this.#isBlocked = false
    this.#onFinished = this.#quickestMs = undefined
    this.#nextBeginAt = -Infinity
    this.#limit = Infinity
    this.#fill()
    this.#running.clear()
    this.isOn = false
  }

  /**
   * Waits until as many calls have ended as may run, and returns the longest lag. Returns undefined if the limit is
   * useless: no call waits for a free process, or the calls do not block it.
   */
  async #round(caution: number): Promise<number | undefined> {
    const clock = this.#clock
    const [beganAt, timeoutMs] = [clock.now(), this.#timeoutMs]
    const [probeMs, freeMs, roundMs] = [timeoutMs * probeShare, timeoutMs * freeShare, timeoutMs * roundShare]
    const served = deferred()
    let [finished, lagMs] = [0, 0]
    this.#onFinished = () => {
      if (++finished >= Math.floor(this.#limit)) served.resolve()
      // The next call begins in a later turn. A chain of calls within one turn would block the process at any limit.
      clock.soon(() => this.#fill())
    }
    for (;;) {
      const [dueAt, finishedBefore] = [clock.now() + probeMs, finished]
      this.#fill()
      await within(clock, probeMs, served.promise)
      const lastMs = await this.#lagSince(Math.min(dueAt, clock.now()))
      const now = clock.now()
      lagMs = Math.max(lagMs, lastMs)
      if (lastMs >= (finished > finishedBefore ? (timeoutMs * harmlessShare) / caution : freeMs)) this.#blockedAt = now
      if (now - this.#blockedAt >= roundMs * caution) return undefined
      const isOver = finished >= Math.floor(this.#limit) || now - beganAt >= Math.max(roundMs, this.#quickestMs ?? 0)
      if (lagMs < freeMs && !this.#hasBacklog(now) && (isOver || now - beganAt >= freeMs)) return undefined
      if (isOver) return lagMs
    }
  }

  async #lagSince(since: number): Promise<number> {
    const clock = this.#clock
    const hasTurned = await (this.#probe?.() ?? new Promise((resolve) => clock.soon(() => resolve(true))))
    return hasTurned ? clock.now() - since : Infinity
  }
}

/** Whether shedding a call makes room for a fresh call. A burst with no later calls ends by itself, and is not shed. */
function makesRoom({ arrivedAt, dueAt }: CallTimes, lastArrivalAt: number, now: number): boolean {
  const timeoutMs = dueAt - arrivedAt
  return lastArrivalAt - arrivedAt > timeoutMs * freeShare && now - lastArrivalAt < timeoutMs / 2
}
