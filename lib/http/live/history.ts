import type { Notice } from '../../gossip/effects.js'
import type { TrafficClass } from '../../gossip/effect-queue.js'
import { userKey } from '../../peer/names.js'
import type { PeerPort } from '../../peer/port.js'
import { writeTimeMs } from '../../peer/hybrid-logical-clock.js'
import { maxSamples, type Sample } from './protocol.js'

/** Most delays kept between two samples. Further delays overwrite earlier ones. */
const maxDelays = 1_024

const trafficClasses = ['news', 'repair', 'liveness'] as const satisfies readonly TrafficClass[]

/** What a {@link History} reads. */
export interface MetricsHistoryDeps {
  readonly port: PeerPort
  /** When this peer discovered another one. Unix ms. */
  readonly firstSeen: (peer: string) => number
}

/** A peer's metrics over the last few minutes. */
export class MetricsHistory {
  /** The oldest first. At most `samplesMax`. */
  readonly samples: Sample[] = []
  readonly #deps: MetricsHistoryDeps
  /** Delays since the last sample in ms. At most `delaysMax`. */
  #delays: number[] = []
  #arrivals = 0
  /** Totals at the last sample, and its time. */
  #previousTotals: readonly number[]
  #lastSampleAt: number

  constructor(deps: MetricsHistoryDeps) {
    this.#deps = deps
    this.#previousTotals = this.#sentTotals()
    this.#lastSampleAt = deps.port.clock.now()
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      if (notice.kind === 'set' && userKey(notice.key) !== undefined)
        this.recordArrival(notice.peer, writeTimeMs(notice.value))
    }
  }

  /**
   * Counts a value that arrived, and its delay since `at`, unix ms. Values from before this peer discovered their owner
   * do not count, because they say nothing about the speed of broadcasts.
   */
  recordArrival(peer: string, at: number | undefined): void {
    const { port, firstSeen } = this.#deps
    if (at === undefined || at < firstSeen(peer)) return
    const delay = Math.max(0, port.clock.wall() - at)
    this.#arrivals++
    // the quantiles need only a part of all delays
    if (this.#delays.length < maxDelays) this.#delays.push(delay)
    else this.#delays[this.#arrivals % maxDelays] = delay
  }

  /** Adds the next sample and returns it. */
  sample(): Sample {
    const { port } = this.#deps
    const now = port.clock.now()
    const seconds = Math.max(1, now - this.#lastSampleAt) / 1_000
    const sent = this.#sentTotals()
    const rates = sent.map((value, i) => Math.round((value - (this.#previousTotals[i] ?? 0)) / seconds))
    const states = [port.name, ...port.state.view.peers('all')].map((peer) => port.state.view.peer(peer)?.state)
    const count = (state: string): number => states.filter((each) => each === state).length
    const delays = this.#delays.sort((a, b) => a - b)
    const sample = [
      port.clock.wall(),
      ...rates,
      count('alive'),
      count('suspect'),
      count('dead'),
      Math.round((10 * this.#arrivals) / seconds) / 10,
      quantile(delays, 0.5),
      quantile(delays, 0.99),
    ]
    this.#previousTotals = sent
    this.#lastSampleAt = now
    this.#arrivals = 0
    this.#delays = []
    this.samples.push(sample)
    if (this.samples.length > maxSamples) this.samples.shift()
    return sample
  }

  /** Total bytes sent by class, then the total number of messages. */
  #sentTotals(): readonly number[] {
    const { sent } = this.#deps.port.state.view.stats
    const work = this.#deps.port.counters.frames.sent
    const bytes = trafficClasses.map((name) => sent[name].bytes)
    const messages = trafficClasses.reduce((sum, name) => sum + sent[name].messages, work.messages)
    return [...bytes, work.bytes, messages]
  }
}

/** A quantile of sorted values, rounded to a tenth. Null without values. */
function quantile(sorted: readonly number[], fraction: number): number | null {
  const value = sorted[Math.max(0, Math.ceil(sorted.length * fraction) - 1)]
  return value === undefined ? null : Math.round(value * 10) / 10
}
