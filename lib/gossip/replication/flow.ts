import { dropOldest } from '../../common/pure/bounded.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import type { Reader, Writer } from '../wire/bytes.js'

/**
 * Flow control after van Renesse, Dumitriu, Gough and Thomas, "Efficient reconciliation and flow control for
 * anti-entropy protocols" (LADIS 2008), section 4. All rates are bytes per second of own updates.
 *
 * Each peer has a rate limit `tau`. As in TCP, it grows in steps while other peers keep up, and shrinks by a factor
 * when they fall behind. At each exchange the partners share their limits by demand. So a busy peer can use what idle
 * peers do not need, and the total stays the same.
 *
 * The paper detects overload by messages that are full. Messages have no such bound here, so the age of the oldest
 * update that a partner lacks is used instead.
 */
const minRate = 4 << 10
const maxRate = 512 << 20
const initialRate = 128 << 20
/** A partner is behind if it lacks an update of this age. */
export const lagThresholdMs = 1_000
/** How long a partner's report counts, and how many of the latest reports are kept. */
const reportTtlMs = 3_000
const maxReports = 8
/** Time between two adjustments, and how often in a row most partners must be behind before the rate falls. */
const adjustIntervalMs = 500
const overloadsToSlowDown = 2
const decreaseFactor = 0.75
/** First step of growth. Each further step is twice as large while no partner is behind. */
const initialIncrease = 8 << 10
/** After a decrease, the rate is not shared for this long. */
const sharingCooldownMs = 5_000
/** Largest burst: this time at the current rate, but at least `burstBytesMin`. */
const burstMs = 100
const minBurstBytes = 16 << 10
/** Each partner keeps at least this fraction (1 / `shareMin`) of the shared total. */
const minShareDivisor = 16
/** Time constant of the moving averages. */
const averageMs = 2_000
/** Resolution of the marks that record when updates were sent. */
const checkpointIntervalMs = 50

/** Limits the rate at which a peer sends its own updates. */
export class FlowControl {
  #rate = initialRate
  readonly #demand = new MovingAverage()
  readonly #sent = new MovingAverage()
  /** When the average of the bytes sent falls below one byte a second. */
  #idleFrom = -Infinity
  #tokens = minBurstBytes
  #tokensAt = 0
  #slowedAt = -Infinity
  #nextAdjustAt = -Infinity
  #overloads = 0
  #step = initialIncrease
  /** How far behind the latest partners were. At most `reportsMax`. */
  readonly #reports = new Map<string, { readonly lagThresholdMs: number; readonly at: number }>()
  /** First version after each point in time, oldest first. At most `maxUpdateMarks`. */
  readonly #sendCheckpoints: { readonly version: number; readonly at: number }[] = []

  /** The rate limit, tau in the paper. */
  get rate(): number {
    return this.#rate
  }

  /** Average size of the updates made lately, rho in the paper. */
  demand(now: number): number {
    return this.#demand.at(now)
  }

  /** Records an own update of `bytes`. */
  recordWrite(bytes: number, now: number): void {
    this.#demand.add(bytes, now)
  }

  /**
   * The updates up to this version leave now. Their age counts from here: if it included their wait for the rate
   * limit, a low rate would lower itself for ever.
   */
  recordSentVersion(version: number, now: number): void {
    const last = this.#sendCheckpoints[this.#sendCheckpoints.length - 1]
    if (last !== undefined && now < last.at + checkpointIntervalMs) return
    this.#sendCheckpoints.push({ version, at: now })
    if (this.#sendCheckpoints.length <= thresholds.maxUpdateMarks) return
    crossings.maxUpdateMarks++
    this.#sendCheckpoints.shift()
  }

  /** Called when own versions start from 1 again. */
  restart(): void {
    this.#sendCheckpoints.length = 0
    this.#reports.clear()
  }

  /** Whether nothing was sent lately. Reports then say nothing about the rate. */
  isIdle(now: number): boolean {
    return now > this.#idleFrom
  }

  /** Bytes that can be sent now. */
  allowance(now: number): number {
    this.#tokens = Math.min(this.#burst, this.#tokens + ((now - this.#tokensAt) * this.#rate) / 1_000)
    this.#tokensAt = now
    return this.#tokens
  }

  /** Records sent bytes. One message can overdraw the allowance, but by at most a burst, so that no pause is long. */
  spend(bytes: number, now: number): void {
    this.#sent.add(bytes, now)
    this.#idleFrom = now + averageMs * Math.log(this.#sent.at(now))
    this.#tokens = Math.max(-this.#burst, this.#tokens - bytes)
  }

  get #burst(): number {
    return Math.max(minBurstBytes, (this.#rate * burstMs) / 1_000)
  }

  /** Largest message within the rate limit and `max`. */
  messageBytes(max: number): number {
    return Math.min(max, this.#burst)
  }

  /** How much can wait before `set` returns false: what one second can send, at most `max`. */
  backlogBudget(max: number): number {
    return Math.min(max, Math.max(minBurstBytes, this.#rate))
  }

  /** When the allowance becomes positive again. */
  readyAt(now: number): number {
    if (this.#tokens > 0) return now
    return this.#tokensAt + Math.max(1, Math.ceil((-this.#tokens * 1_000) / this.#rate))
  }

  /**
   * Records that a partner knows the own log up to `version`. If most partners stay behind, the rate falls below what
   * was sent lately. One slow partner changes nothing.
   */
  recordReceipt(partner: string, version: number, now: number): void {
    if (this.isIdle(now)) return
    const sent = this.#sent.at(now)
    this.#reports.delete(partner)
    this.#reports.set(partner, { lagThresholdMs: this.ageAfter(version, now), at: now })
    dropOldest(this.#reports, maxReports)
    if (now < this.#nextAdjustAt) return
    this.#nextAdjustAt = now + adjustIntervalMs
    if (!this.#isMajorityBehind(now)) {
      this.#overloads = 0
      this.#rate = Math.min(maxRate, this.#rate + this.#step)
      this.#step = Math.min(maxRate, this.#step * 2)
    } else if (sent >= minRate && ++this.#overloads >= overloadsToSlowDown) {
      this.#overloads = 0
      this.#rate = Math.max(minRate, Math.min(this.#rate, sent) * decreaseFactor)
      this.#step = initialIncrease
      this.#slowedAt = now
    }
  }

  /** Whether a partner at `version` lags by over `behindMs + graceMs`, and this peer writes enough to be the cause. */
  isOverrun(version: number, graceMs: number, now: number): boolean {
    return !this.isIdle(now) && this.demand(now) >= minRate && this.ageAfter(version, now) > lagThresholdMs + graceMs
  }

  /** Whether all updates after a version have left within `behindMs`. */
  isRecent(version: number, now: number): boolean {
    return this.ageAfter(version, now) <= lagThresholdMs
  }

  /** How long ago the first update after a version was sent; 0 if there is none. */
  ageAfter(version: number, now: number): number {
    for (const checkpoint of this.#sendCheckpoints) if (checkpoint.version > version) return now - checkpoint.at
    return 0
  }

  /** Age in ms of the oldest update that any partner lacked lately. */
  lagMs(now: number): number {
    let lagMs = 0
    for (const report of this.#reports.values()) {
      if (report.at >= now - reportTtlMs) lagMs = Math.max(lagMs, report.lagThresholdMs)
    }
    return lagMs
  }

  #isMajorityBehind(now: number): boolean {
    let behind = 0
    let reportCount = 0
    for (const report of this.#reports.values()) {
      if (report.at < now - reportTtlMs) continue
      reportCount++
      if (report.lagThresholdMs > lagThresholdMs) behind++
    }
    return behind * 2 > reportCount
  }

  /** Writes the demand and the rate limit, which each digest and delta carries. 0 is a limit that is not shared. */
  writeRates(writer: Writer, now: number): void {
    writer.varint(Math.round(this.demand(now)))
    writer.varint(this.#rate < initialRate ? Math.round(this.#rate) : 0)
  }

  /** Reads those of a partner, and shares the limits with it. */
  readRates(reader: Reader, now: number): void {
    const demand = reader.varint()
    const rate = reader.varint()
    if (rate > 0) this.share(demand, rate, now)
  }

  /**
   * Shares the rate limits with a partner by demand. Both compute the same split from the same four numbers. A limit
   * that no overload has lowered is not shared: the partner's limit may come from the partner's own slow link.
   */
  share(partnerDemand: number, partnerRate: number, now: number): void {
    // A partner that has not noticed the overload yet must not restore the rate.
    if (now - this.#slowedAt < sharingCooldownMs || Math.max(this.#rate, partnerRate) >= initialRate) return
    const localDemand = this.demand(now)
    const total = this.#rate + partnerRate
    const slack = total - localDemand - partnerDemand
    let share: number
    if (slack >= 0) share = localDemand + slack / 2
    else if (localDemand <= total / 2) share = localDemand
    else if (partnerDemand <= total / 2) share = total - partnerDemand
    else share = total / 2
    // Keep a minimum to grow from, regardless of the partner's demand.
    this.#rate = Math.min(maxRate, Math.max(minRate, total / minShareDivisor, share))
  }
}

/** Moving average of bytes per second. */
class MovingAverage {
  #value = 0
  #at = 0

  at(now: number): number {
    if (now !== this.#at) {
      this.#value *= Math.exp((this.#at - now) / averageMs)
      this.#at = now
    }
    return this.#value
  }

  add(bytes: number, now: number): void {
    this.#value = this.at(now) + (bytes * 1_000) / averageMs
  }
}
