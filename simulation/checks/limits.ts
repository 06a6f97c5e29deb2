import type { CheckContext, Check } from './checker.js'
import type { TrafficClass } from '../world/traffic.js'

/** Limits on a peer's traffic. */
export interface TrafficBudgets {
  /** Maximum size of a datagram. */
  readonly datagramBytes: number
  /** Maximum rate per traffic class, averaged over {@link windowMs}. Classes that are omitted are unlimited. */
  readonly bytesPerSecond: Readonly<Partial<Record<TrafficClass, number>>>
}

/** Period over which traffic is averaged. */
export const windowMs = 10_000

/**
 * These budgets apply to every run, regardless of cluster size and faults. A peer has at most eight observers, and
 * sends each of them two heartbeats per second, in one datagram each.
 */
const standardBudgets: TrafficBudgets = { datagramBytes: 1_400, bytesPerSecond: { liveness: 8 * 2 * 1_400 } }

/** Checks that datagrams stay within their size limit, and that each peer's traffic stays within its budget. */
export class TrafficLimitsCheck implements Check {
  readonly #context: CheckContext
  readonly #budgets: TrafficBudgets
  #windowEndsAtMs = 0
  /** Bytes sent in the current window, by traffic class and peer index. */
  #sentBytes: Record<TrafficClass, number[]> = { news: [], repair: [], liveness: [] }

  constructor(context: CheckContext, budgets: Partial<TrafficBudgets> = {}) {
    this.#context = context
    this.#budgets = { ...standardBudgets, ...budgets }
  }

  onSend(from: number, via: 'datagram' | 'stream', kind: TrafficClass, bytes: number): void {
    const { datagramBytes, bytesPerSecond } = this.#budgets
    if (via === 'datagram' && bytes > datagramBytes) {
      this.#context.report('datagrams fit', [String(from)], `at most ${datagramBytes} bytes`, `${bytes}`)
    }
    const budget = bytesPerSecond[kind]
    if (budget !== undefined) this.#checkBudget(from, kind, bytes, (budget * windowMs) / 1_000)
  }

  #checkBudget(from: number, kind: TrafficClass, bytes: number, maxBytes: number): void {
    const nowMs = this.#context.nowMs()
    if (nowMs >= this.#windowEndsAtMs) {
      this.#windowEndsAtMs = nowMs + windowMs
      this.#sentBytes = { news: [], repair: [], liveness: [] }
    }
    const sent = this.#sentBytes[kind]
    const before = sent[from] ?? 0
    sent[from] = before + bytes
    if (before > maxBytes || before + bytes <= maxBytes) return
    const expected = `at most ${maxBytes} bytes of ${kind} in ${windowMs} ms`
    this.#context.report('traffic within its budget', [String(from)], expected, `${before + bytes}`)
  }
}
