import type { Notice } from '../../gossip/effects.js'
import type { TrafficClass } from '../../gossip/effect-queue.js'
import { userKey } from '../../peer/names.js'
import type { PeerPort } from '../../peer/port.js'
import { setAt } from '../../peer/stamps.js'
import { samplesMax, type Sample } from './protocol.js'

/** Most delays kept between two samples. Further delays overwrite earlier ones. */
const delaysMax = 1_024

const classes = ['news', 'repair', 'liveness'] as const satisfies readonly TrafficClass[]

/** What a {@link History} reads. */
export interface HistoryDeps {
  readonly port: PeerPort
  /** When this peer discovered another one. Unix ms. */
  readonly firstSeen: (peer: string) => number
}

/** A peer's metrics over the last few minutes. */
export class History {
  /** The oldest first. At most `samplesMax`. */
  readonly samples: Sample[] = []
  readonly #deps: HistoryDeps
  /** Delays since the last sample in ms. At most `delaysMax`. */
  #delays: number[] = []
  #arrivals = 0
  /** Totals at the last sample, and its time. */
  #previous: readonly number[]
  #at: number

  constructor(deps: HistoryDeps) {
    this.#deps = deps
    this.#previous = this.#sent()
    this.#at = deps.port.clock.now()
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      if (notice.kind === 'set' && userKey(notice.key) !== undefined) this.arrived(notice.peer, setAt(notice.value))
    }
  }

  /**
   * Counts a value that arrived, and its delay since `at`, unix ms. Values from before this peer discovered their owner
   * do not count, because they say nothing about the speed of broadcasts.
   */
  arrived(peer: string, at: number | undefined): void {
    const { port, firstSeen } = this.#deps
    if (at === undefined || at < firstSeen(peer)) return
    const delay = Math.max(0, port.clock.wall() - at)
    this.#arrivals++
    // the quantiles need only a part of all delays
    if (this.#delays.length < delaysMax) this.#delays.push(delay)
    else this.#delays[this.#arrivals % delaysMax] = delay
  }

  /** Adds the next sample and returns it. */
  sample(): Sample {
    const { port } = this.#deps
    const now = port.clock.now()
    const seconds = Math.max(1, now - this.#at) / 1_000
    const sent = this.#sent()
    const rates = sent.map((value, i) => Math.round((value - (this.#previous[i] ?? 0)) / seconds))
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
    this.#previous = sent
    this.#at = now
    this.#arrivals = 0
    this.#delays = []
    this.samples.push(sample)
    if (this.samples.length > samplesMax) this.samples.shift()
    return sample
  }

  /** Total bytes sent by class, then the total number of messages. */
  #sent(): readonly number[] {
    const { sent } = this.#deps.port.state.view.stats
    const work = this.#deps.port.counters.frames.sent
    const bytes = classes.map((name) => sent[name].bytes)
    const messages = classes.reduce((sum, name) => sum + sent[name].messages, work.messages)
    return [...bytes, work.bytes, messages]
  }
}

/** A quantile of sorted values, rounded to a tenth. Null without values. */
function quantile(sorted: readonly number[], share: number): number | null {
  const value = sorted[Math.max(0, Math.ceil(sorted.length * share) - 1)]
  return value === undefined ? null : Math.round(value * 10) / 10
}
