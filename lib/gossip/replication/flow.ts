import { dropOldest } from '../../common/pure/bounded.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import type { Reader, Writer } from '../wire/bytes.js'

/**
 * Flow control, based on section 4 of van Renesse, Dumitriu, Gough and Thomas, "Efficient reconciliation and flow
 * control for anti-entropy protocols" (LADIS 2008). All rates are in bytes of local updates per second.
 *
 * Each peer has a rate limit, `tau`. As in TCP, it increases in steps while other peers keep up, and decreases by a
 * factor when they fall behind. In every exchange, the two peers redistribute their limits according to their demand
 * (their recent write rates), so a busy peer can use the capacity that idle peers don't need while the total stays the
 * same.
 *
 * The paper detects overload from full messages. Messages have no such size limit here, so overload is detected from
 * the age of the oldest update that a reader is missing.
 */
const minRate = 4 << 10
const maxRate = 512 << 20
const initialRate = 128 << 20
/** A reader is behind if it is missing an update that was sent more than this long ago. */
export const lagThresholdMs = 1_000
/**
 * Each receipt shows how far its reader is lagging. That measurement is valid for `lagReportTtlMs`, and is kept only
 * for the latest `maxLagReports` readers.
 */
const lagReportTtlMs = 3_000
const maxLagReports = 8
/**
 * The rate limit is adjusted at most every `adjustIntervalMs`. It is multiplied by `decreaseFactor` once a majority of
 * readers have been behind `overloadsBeforeDecrease` times in a row.
 */
const adjustIntervalMs = 500
const overloadsBeforeDecrease = 2
const decreaseFactor = 0.75
/**
 * The size of the first increase of the rate limit, in bytes per second. Each later increase is twice as large, until
 * the limit has to be lowered.
 */
const initialRateIncrease = 8 << 10
/** After a decrease, the rate limit isn't redistributed with other peers for this long. */
const sharingCooldownMs = 5_000
/**
 * The capacity of the token bucket: `burstMs` worth of data at the current rate, or `minBurstBytes` if that is larger.
 */
const burstMs = 100
const minBurstBytes = 16 << 10
/** When two peers redistribute their rate limits, each keeps at least 1 / `minShareDivisor` of the total. */
const minShareDivisor = 16
/** Time constant of the moving averages. */
const averagingPeriodMs = 2_000
/** The minimum interval between the checkpoints that record when updates were sent. */
const checkpointIntervalMs = 50

/** Limits the rate at which a peer sends its own updates. */
export class FlowControl {
  #rate = initialRate
  readonly #writeRateAverage = new MovingAverage()
  readonly #sendRateAverage = new MovingAverage()
  /** When the moving average of the send rate will fall below one byte per second. */
  #idleFrom = -Infinity
  #tokens = minBurstBytes
  #tokensRefilledAt = 0
  #lastDecreaseAt = -Infinity
  #nextAdjustAt = -Infinity
  #overloadCount = 0
  #rateIncrease = initialRateIncrease
  /** How far behind each reader was at its latest receipt, by peer name. Limited to `maxLagReports` entries. */
  readonly #lagReports = new Map<string, { readonly reportedLagMs: number; readonly at: number }>()
  /** Records when versions of the local log were sent, oldest first. Limited to `maxUpdateMarks` entries. */
  readonly #sendCheckpoints: { readonly version: number; readonly at: number }[] = []

  /** The current rate limit, in bytes per second. */
  get rate(): number {
    return this.#rate
  }

  /** The recent rate of local writes, in bytes per second. */
  demand(now: number): number {
    return this.#writeRateAverage.at(now)
  }

  /** Records a local write of `bytes`. */
  recordWrite(bytes: number, now: number): void {
    this.#writeRateAverage.add(bytes, now)
  }

  /**
   * Records that the updates up to this version are being sent now. Their age is measured from when they are sent
   * rather than written. Otherwise, waiting for the rate limit would look like reader lag, and a low limit would keep
   * lowering itself.
   */
  recordSentVersion(version: number, now: number): void {
    const last = this.#sendCheckpoints[this.#sendCheckpoints.length - 1]
    if (last !== undefined && now < last.at + checkpointIntervalMs) return
    this.#sendCheckpoints.push({ version, at: now })
    if (this.#sendCheckpoints.length <= thresholds.maxUpdateMarks) return
    thresholdHits.maxUpdateMarks++
    this.#sendCheckpoints.shift()
  }

  /** Called when a new incarnation renumbers the local log from version 1. */
  restart(): void {
    this.#sendCheckpoints.length = 0
    this.#lagReports.clear()
  }

  /** Whether nothing has been sent recently, in which case receipts say nothing about whether the rate is too high. */
  isIdle(now: number): boolean {
    return now > this.#idleFrom
  }

  /** Refills the token bucket, and returns the number of bytes that can be sent now. */
  getAvailableBytes(now: number): number {
    this.#tokens = Math.min(this.#burstBytes, this.#tokens + ((now - this.#tokensRefilledAt) * this.#rate) / 1_000)
    this.#tokensRefilledAt = now
    return this.#tokens
  }

  /**
   * Takes sent bytes from the token bucket. A message can overdraw the bucket, but by no more than one burst, so that
   * the wait for it to refill stays short.
   */
  spend(bytes: number, now: number): void {
    this.#sendRateAverage.add(bytes, now)
    this.#idleFrom = now + averagingPeriodMs * Math.log(this.#sendRateAverage.at(now))
    this.#tokens = Math.max(-this.#burstBytes, this.#tokens - bytes)
  }

  get #burstBytes(): number {
    return Math.max(minBurstBytes, (this.#rate * burstMs) / 1_000)
  }

  /** Returns the largest message size that the rate limit allows, capped at `max`. */
  getMaxMessageBytes(max: number): number {
    return Math.min(max, this.#burstBytes)
  }

  /**
   * Returns how many bytes can be queued before `set` returns false: one second's worth at the current rate or
   * `minBurstBytes`, whichever is larger, capped at `max`.
   */
  getBacklogLimit(max: number): number {
    return Math.min(max, Math.max(minBurstBytes, this.#rate))
  }

  /** Returns when the token bucket will allow sending again. */
  readyAt(now: number): number {
    if (this.#tokens > 0) return now
    return this.#tokensRefilledAt + Math.max(1, Math.ceil((-this.#tokens * 1_000) / this.#rate))
  }

  /**
   * Records that a reader has the local log up to `version`, and adjusts the rate limit. If a majority of readers stay
   * behind, the limit drops below the recent send rate. A single slow reader among several has no effect.
   */
  recordReceipt(partner: string, version: number, now: number): void {
    if (this.isIdle(now)) return
    const sent = this.#sendRateAverage.at(now)
    this.#lagReports.delete(partner)
    this.#lagReports.set(partner, { reportedLagMs: this.getLagAtVersion(version, now), at: now })
    dropOldest(this.#lagReports, maxLagReports)
    if (now < this.#nextAdjustAt) return
    this.#nextAdjustAt = now + adjustIntervalMs
    if (!this.#isMajorityBehind(now)) {
      this.#overloadCount = 0
      this.#rate = Math.min(maxRate, this.#rate + this.#rateIncrease)
      this.#rateIncrease = Math.min(maxRate, this.#rateIncrease * 2)
    } else if (sent >= minRate && ++this.#overloadCount >= overloadsBeforeDecrease) {
      this.#overloadCount = 0
      this.#rate = Math.max(minRate, Math.min(this.#rate, sent) * decreaseFactor)
      this.#rateIncrease = initialRateIncrease
      this.#lastDecreaseAt = now
    }
  }

  /**
   * Whether a reader at `version` lags by more than `lagThresholdMs + graceMs`, and the local write rate is high enough
   * to have caused that lag.
   */
  isReaderOverloaded(version: number, graceMs: number, now: number): boolean {
    return (
      !this.isIdle(now) && this.demand(now) >= minRate && this.getLagAtVersion(version, now) > lagThresholdMs + graceMs
    )
  }

  /** Whether all updates after a version were sent within the last `lagThresholdMs`. */
  isRecent(version: number, now: number): boolean {
    return this.getLagAtVersion(version, now) <= lagThresholdMs
  }

  /** Returns how long ago the first update after a version was sent, or 0 if there is none. */
  getLagAtVersion(version: number, now: number): number {
    for (const checkpoint of this.#sendCheckpoints) if (checkpoint.version > version) return now - checkpoint.at
    return 0
  }

  /** Returns the age of the oldest update that any reader was recently missing, in milliseconds. */
  lagMs(now: number): number {
    let lagMs = 0
    for (const report of this.#lagReports.values()) {
      if (report.at >= now - lagReportTtlMs) lagMs = Math.max(lagMs, report.reportedLagMs)
    }
    return lagMs
  }

  #isMajorityBehind(now: number): boolean {
    let behind = 0
    let reportCount = 0
    for (const report of this.#lagReports.values()) {
      if (report.at < now - lagReportTtlMs) continue
      reportCount++
      if (report.reportedLagMs > lagThresholdMs) behind++
    }
    return behind * 2 > reportCount
  }

  /**
   * Encodes this peer's recent write rate and its rate limit, which every digest and delta carries. The limit is sent
   * as 0 if it isn't available for redistribution.
   */
  encodeRates(writer: Writer, now: number): void {
    writer.varint(Math.round(this.demand(now)))
    writer.varint(this.#rate < initialRate ? Math.round(this.#rate) : 0)
  }

  /** Reads another peer's recent write rate and rate limit, and redistributes the two peers' limits. */
  decodeRates(reader: Reader, now: number): void {
    const demand = reader.varint()
    const rate = reader.varint()
    if (rate > 0) this.share(demand, rate, now)
  }

  /**
   * Redistributes the rate limits of this peer and another peer according to their recent write rates. Both sides
   * compute the same split from the same four numbers. This happens only if overload has lowered both limits, because
   * the other peer's limit may be caused by its own slow link.
   */
  share(partnerDemand: number, partnerRate: number, now: number): void {
    // Don't redistribute shortly after a decrease, or a peer that hasn't noticed the overload yet would raise the limit
    // again.
    if (now - this.#lastDecreaseAt < sharingCooldownMs || Math.max(this.#rate, partnerRate) >= initialRate) return
    const localDemand = this.demand(now)
    const total = this.#rate + partnerRate
    const slack = total - localDemand - partnerDemand
    let share: number
    if (slack >= 0) share = localDemand + slack / 2
    else if (localDemand <= total / 2) share = localDemand
    else if (partnerDemand <= total / 2) share = total - partnerDemand
    else share = total / 2
    // Keep a minimum rate limit however much the other peer writes, so that this peer's limit can grow again.
    this.#rate = Math.min(maxRate, Math.max(minRate, total / minShareDivisor, share))
  }
}

/** Moving average of bytes per second. */
class MovingAverage {
  #value = 0
  #at = 0

  at(now: number): number {
    if (now !== this.#at) {
      this.#value *= Math.exp((this.#at - now) / averagingPeriodMs)
      this.#at = now
    }
    return this.#value
  }

  add(bytes: number, now: number): void {
    this.#value = this.at(now) + (bytes * 1_000) / averagingPeriodMs
  }
}
