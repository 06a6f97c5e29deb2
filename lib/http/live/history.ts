import type { Notice } from '../../gossip/effects.js'
import type { TrafficClass } from '../../gossip/effect-queue.js'
import { userKey } from '../../peer/names.js'
import type { PeerPort } from '../../peer/port.js'
import { writeTimeMs } from '../../peer/hybrid-logical-clock.js'
import { maxSamples, type Sample } from './protocol.js'

/**
 * Maximum number of key propagation delays recorded between two metrics samples. Additional delays overwrite earlier
 * ones.
 */
const maxDelaysPerSample = 1_024

const trafficClasses = ['news', 'repair', 'liveness'] as const satisfies readonly TrafficClass[]

/** The data sources of a {@link MetricsHistory}. */
export interface MetricsHistoryDeps {
  readonly port: PeerPort
  /** Returns when this peer discovered the given peer, as Unix time in ms. */
  readonly firstSeen: (peer: string) => number
}

/** A peer's metrics over the last few minutes. */
export class MetricsHistory {
  /** Up to `maxSamples` samples, oldest first. */
  readonly samples: Sample[] = []
  readonly #deps: MetricsHistoryDeps
  /**
   * Propagation latencies, in ms, of the key updates received since the last sample. Holds at most `maxDelaysPerSample`
   * values.
   */
  #propagationDelays: number[] = []
  #arrivalCount = 0
  /** The traffic totals as of the last sample. */
  #previousSentTotals: readonly number[]
  #lastSampleAt: number

  constructor(deps: MetricsHistoryDeps) {
    this.#deps = deps
    this.#previousSentTotals = this.#getSentTotals()
    this.#lastSampleAt = deps.port.clock.now()
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      if (notice.kind === 'set' && userKey(notice.key) !== undefined)
        this.recordArrival(notice.peer, writeTimeMs(notice.value))
    }
  }

  /**
   * Records the propagation delay of a value that `peer` wrote at `at` (Unix time in ms). Values written before the
   * local peer discovered `peer` are ignored, because their delay doesn't reflect broadcast latency.
   */
  recordArrival(peer: string, at: number | undefined): void {
    const { port, firstSeen } = this.#deps
    if (at === undefined || at < firstSeen(peer)) return
    const delay = Math.max(0, port.clock.wall() - at)
    this.#arrivalCount++
    // A subset of the delays is enough to estimate the quantiles.
    if (this.#propagationDelays.length < maxDelaysPerSample) this.#propagationDelays.push(delay)
    else this.#propagationDelays[this.#arrivalCount % maxDelaysPerSample] = delay
  }

  /** Takes a metrics sample, appends it to `samples` and returns it. */
  sample(): Sample {
    const { port } = this.#deps
    const now = port.clock.now()
    const seconds = Math.max(1, now - this.#lastSampleAt) / 1_000
    const sent = this.#getSentTotals()
    const rates = sent.map((value, i) => Math.round((value - (this.#previousSentTotals[i] ?? 0)) / seconds))
    const states = [port.name, ...port.state.view.peers('all')].map((peer) => port.state.view.peer(peer)?.state)
    const count = (state: string): number => states.filter((each) => each === state).length
    const delays = this.#propagationDelays.sort((a, b) => a - b)
    const sample = [
      port.clock.wall(),
      ...rates,
      count('alive'),
      count('suspect'),
      count('dead'),
      Math.round((10 * this.#arrivalCount) / seconds) / 10,
      quantile(delays, 0.5),
      quantile(delays, 0.99),
    ]
    this.#previousSentTotals = sent
    this.#lastSampleAt = now
    this.#arrivalCount = 0
    this.#propagationDelays = []
    this.samples.push(sample)
    if (this.samples.length > maxSamples) this.samples.shift()
    return sample
  }

  /** Returns the total bytes sent in each traffic class, followed by the total number of messages. */
  #getSentTotals(): readonly number[] {
    const { sent } = this.#deps.port.state.view.stats
    const work = this.#deps.port.counters.frames.sent
    const bytes = trafficClasses.map((name) => sent[name].bytes)
    const messages = trafficClasses.reduce((sum, name) => sum + sent[name].messages, work.messages)
    return [...bytes, work.bytes, messages]
  }
}

/** Returns a quantile of the sorted values, rounded to one decimal place, or null if there are no values. */
function quantile(sorted: readonly number[], fraction: number): number | null {
  const value = sorted[Math.max(0, Math.ceil(sorted.length * fraction) - 1)]
  return value === undefined ? null : Math.round(value * 10) / 10
}
