import { toRejectionKind, type RejectionCode, type RejectionKind } from '../../common/pure/rejection-code.js'
import type { Rejection } from '../types.js'

const reportIntervalMs = 10_000
const maxReportsPerInterval = 16

/** Counts rejected input. In each 10 s interval, it reports once per host and reason, and at most 16 times in total. */
export class Rejections {
  /** The total number of rejected messages and connections. */
  total = 0
  /** The number of rejections of each kind. */
  readonly byKind: Record<RejectionKind, number> = {
    cluster: 0,
    security: 0,
    protocol: 0,
    size: 0,
    slow: 0,
    limit: 0,
    blocked: 0,
    malformed: 0,
  }
  readonly #now: () => number
  readonly #report: (rejection: Rejection) => void
  /** Hosts and reasons reported in this interval. */
  #reportedInInterval = new Set<string>()
  #intervalEndsAt = -Infinity
  #unreportedCount = 0

  constructor(now: () => number, report: (rejection: Rejection) => void) {
    this.#now = now
    this.#report = report
  }

  /** Counts a rejection, and reports it unless it is a duplicate or the rate limit has been reached. */
  add(address: string, reason: string, code: RejectionCode): void {
    this.total++
    this.byKind[toRejectionKind(code)]++
    this.#unreportedCount++
    const now = this.#now()
    if (now >= this.#intervalEndsAt) {
      this.#intervalEndsAt = now + reportIntervalMs
      this.#reportedInInterval.clear()
    }
    const key = `${address.replace(/:\d+$/, '')} ${reason}`
    if (this.#reportedInInterval.size >= maxReportsPerInterval || this.#reportedInInterval.has(key)) return
    this.#reportedInInterval.add(key)
    const count = this.#unreportedCount
    this.#unreportedCount = 0
    this.#report({ address, code, reason, count })
  }
}
