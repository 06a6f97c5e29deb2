import { loadavg } from 'node:os'
import type { Clock } from '../../common/time/clock.js'
import type { ServiceStats } from '../stats.js'

/**
 * A caller's estimate of how busy a worker is: the latest load report, from a reply or from gossip, plus the calls sent
 * to that worker since.
 *
 * In a model with 20 callers and 20 workers at 80% load, choosing the less busy of two random workers gives a p99
 * latency of 1.5 s with this estimate, and 1.9 to 2.9 s with gossip alone. Choosing the least loaded of all workers
 * from gossip gives 5.2 to 10.6 s, because all callers pick the same worker.
 */
export class LoadEstimate {
  /** The number of calls in flight from this peer to the worker. */
  outstanding = 0
  /** The worker's own measure of its load, used by `least-loaded`. Undefined if it doesn't report one. */
  status: unknown
  /** Recent statistics for the worker's services, or undefined if it doesn't advertise any. */
  stats: ReadonlyMap<string, ServiceStats> | undefined
  /**
   * The number of calls running or waiting on the worker when `stats` was advertised, including calls to services that
   * `stats` omits.
   */
  #advertisedCalls = 0
  #lastReportSequence: number | undefined
  #statusSequence = 0
  #reportedInflight = 0
  #sentSinceReport = 0

  /**
   * Records the number of calls that are running or waiting on the worker. The report is ignored unless its `sequence`
   * number is newer than that of the last report.
   */
  report(sequence: number, inflight: number): void {
    // Compare the sequence numbers modulo 2^32, because on a busy worker they wrap around within hours. This is safe
    // because load advertisements keep consecutive reports close together.
    if (this.#lastReportSequence !== undefined && ((sequence - this.#lastReportSequence) | 0) <= 0) return
    this.#lastReportSequence = sequence
    this.#reportedInflight = inflight
    this.#sentSinceReport = 0
  }

  /**
   * Like `report`, but also records the worker's status. An outdated status is ignored, because gossip can arrive after
   * a direct message.
   */
  reportStatus(sequence: number, inflight: number, status: unknown): void {
    if (sequence < this.#statusSequence) return
    this.#statusSequence = sequence
    this.status = status
    this.report(sequence, inflight)
  }

  /** Records how the worker's calls are distributed across its services, according to its latest advertisement. */
  applyAdvert(inflight: number, stats: ReadonlyMap<string, ServiceStats>): void {
    this.#advertisedCalls = inflight
    this.stats = stats
  }

  /** Returns the number of calls to all services other than `service`, according to the latest advertisement. */
  advertisedCallsExcept(service: string): number {
    const stats = this.stats?.get(service)
    return stats === undefined ? this.#advertisedCalls : this.#advertisedCalls - stats.running - stats.waiting
  }

  /**
   * Discards the reports from a worker that has restarted. Its sequence numbers start over, so its new reports would
   * otherwise appear outdated.
   */
  reset(): void {
    this.#lastReportSequence = undefined
    this.#statusSequence = 0
    this.#reportedInflight = 0
    this.#sentSinceReport = 0
  }

  recordCallSent(): void {
    this.outstanding++
    this.#sentSinceReport++
  }

  recordCallEnded(): void {
    this.outstanding--
  }

  /** The estimated number of calls that are running or waiting on the worker. */
  get inflight(): number {
    return Math.max(this.#reportedInflight + this.#sentSinceReport, this.outstanding)
  }
}

/** How long to wait for probe responses. A slower worker is a poor choice anyway. */
const probeTimeoutMs = 250

interface ProbeGroup {
  readonly pending: Set<string>
  finish(): void
}

/**
 * Tracks the pending load probes, which ask workers for their current load. Each call that is choosing a worker has one
 * group of probes, so there are never more groups than calls in flight.
 *
 * At the cost of a round trip, fresh load reports nearly halve call latency: from an average of 382 ms to 201 ms in the
 * model described for {@link LoadEstimate}.
 */
export class LoadProbes {
  readonly #clock: Clock
  readonly #groupsByPeer = new Map<string, Set<ProbeGroup>>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Calls `done` once all peers have responded, or after `maxMs`. Returns a function that cancels the wait. */
  start(peers: readonly string[], done: () => void, maxMs = probeTimeoutMs): () => void {
    const cancel = (): void => {
      cancelTimer()
      for (const peer of group.pending) this.#remove(peer, group)
    }
    const finish = (): void => {
      cancel()
      done()
    }
    const group: ProbeGroup = { pending: new Set(peers), finish }
    const cancelTimer = this.#clock.after(maxMs, finish)
    for (const peer of group.pending) {
      const groups = this.#groupsByPeer.get(peer) ?? new Set()
      this.#groupsByPeer.set(peer, groups.add(group))
    }
    return cancel
  }

  /**
   * Called when a peer has responded to a probe or has been lost. No call waits for that peer's response any longer.
   */
  stopWaitingFor(peer: string): void {
    const groups = this.#groupsByPeer.get(peer)
    if (groups === undefined) return
    for (const group of groups) {
      group.pending.delete(peer)
      this.#remove(peer, group)
      if (group.pending.size === 0) group.finish()
    }
  }

  #remove(peer: string, group: ProbeGroup): void {
    const groups = this.#groupsByPeer.get(peer)
    if (groups?.delete(group) === true && groups.size === 0) this.#groupsByPeer.delete(peer)
  }
}

/** The mean of the machine's load averages over 1, 5 and 15 minutes. */
export function loadAverage(): number {
  const averages = loadavg()
  return averages.reduce((sum, average) => sum + average, 0) / averages.length
}
