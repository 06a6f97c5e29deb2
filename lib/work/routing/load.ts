import { loadavg } from 'node:os'
import type { Clock } from '../../common/time/clock.js'
import type { ServiceStats } from '../stats.js'

/**
 * How busy a worker is, as its caller estimates it: the latest report, from a reply or by gossip, plus the calls sent
 * there since.
 *
 * The model: 20 callers and 20 workers at 80 % load. The less busy of two random workers by this estimate gives a p99
 * of 1.5 s, and by gossip alone 1.9 to 2.9 s. The least loaded of all by gossip gives 5.2 to 10.6 s, as all callers
 * crowd the same worker.
 */
export class LoadEstimate {
  /** Calls from this peer under way there. */
  outstanding = 0
  /** The worker's own measure of its load, for `least-loaded`; undefined when it gives none. */
  status: unknown
  /** Recent statistics of its services; undefined when it advertises none. */
  stats: ReadonlyMap<string, ServiceStats> | undefined
  /** Calls of all its services at the time of `stats`, also of those that `stats` leaves out. */
  #advertisedCalls = 0
  #stamp: number | undefined
  #statusStamp = 0
  #reported = 0
  #sentSince = 0

  /** The worker reports how many calls run or wait there. A report with a lower stamp is outdated. */
  report(stamp: number, inflight: number): void {
    // Stamps are compared modulo 2^32, because a busy worker's stamp wraps within hours. Adverts keep the gaps small.
    if (this.#stamp !== undefined && ((stamp - this.#stamp) | 0) <= 0) return
    this.#stamp = stamp
    this.#reported = inflight
    this.#sentSince = 0
  }

  /** Like `report`, with the worker's status. An older status is ignored: gossip can arrive after a direct message. */
  reportStatus(stamp: number, inflight: number, status: unknown): void {
    if (stamp < this.#statusStamp) return
    this.#statusStamp = stamp
    this.status = status
    this.report(stamp, inflight)
  }

  /** Takes from an advert how the worker's calls are spread over its services. */
  applyAdvert(inflight: number, stats: ReadonlyMap<string, ServiceStats>): void {
    this.#advertisedCalls = inflight
    this.stats = stats
  }

  /** Calls of all services but one, by the latest advert. */
  advertisedCallsExcept(service: string): number {
    const stats = this.stats?.get(service)
    return stats === undefined ? this.#advertisedCalls : this.#advertisedCalls - stats.running - stats.waiting
  }

  /** Forgets the reports of a restarted worker, whose new stamps would otherwise count as outdated. */
  reset(): void {
    this.#stamp = undefined
    this.#statusStamp = 0
    this.#reported = 0
    this.#sentSince = 0
  }

  callSent(): void {
    this.outstanding++
    this.#sentSince++
  }

  callEnded(): void {
    this.outstanding--
  }

  /** Estimated number of calls that run or wait there. */
  get inflight(): number {
    return Math.max(this.#reported + this.#sentSince, this.outstanding)
  }
}

/** How long to wait for answers to probes. A slower worker is a poor choice anyway. */
const probeTimeoutMs = 250

interface ProbeGroup {
  readonly pending: Set<string>
  finish(): void
}

/**
 * Probes for the load of workers, each group for one call that chooses among them. Fresh answers nearly halve the time
 * of calls, for a round trip: 201 ms on average instead of 382 in the model of {@link LoadEstimate}. Bounded by the
 * calls under way.
 */
export class LoadProbes {
  readonly #clock: Clock
  readonly #byPeer = new Map<string, Set<ProbeGroup>>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Calls `answered` once all peers have answered, or after `msMax`. Returns a function that cancels. */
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
      const groups = this.#byPeer.get(peer) ?? new Set()
      this.#byPeer.set(peer, groups.add(group))
    }
    return cancel
  }

  /** A peer has answered, which counts for all groups that wait for it; or it is lost and never will. */
  answered(peer: string): void {
    const groups = this.#byPeer.get(peer)
    if (groups === undefined) return
    for (const group of groups) {
      group.pending.delete(peer)
      this.#remove(peer, group)
      if (group.pending.size === 0) group.finish()
    }
  }

  #remove(peer: string, group: ProbeGroup): void {
    const groups = this.#byPeer.get(peer)
    if (groups?.delete(group) === true && groups.size === 0) this.#byPeer.delete(peer)
  }
}

/** The mean of the machine's load averages over 1, 5 and 15 minutes. */
export function loadAverage(): number {
  const averages = loadavg()
  return averages.reduce((sum, average) => sum + average, 0) / averages.length
}
