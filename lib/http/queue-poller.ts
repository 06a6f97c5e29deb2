import { raceTimeout } from '../common/async/wait.js'
import { createDebug } from '../common/debug.js'
import type { Clock } from '../common/time/clock.js'
import type { Dispatcher, QueueInfo, QueueOverview } from '../work/index.js'

const log = createDebug('telepathine:http')

/** Minimum time between queries. */
const minQueryIntervalMs = 1_000
/**
 * Delay before the next query, as a multiple of the previous query's duration, up to `maxCooldownMs`. Queries can be
 * expensive: counting 20,000 dead letters keeps JetStream busy for 150 ms.
 */
const queryCooldownFactor = 9
const maxCooldownMs = 10_000
/** How long callers wait for the queue engine to respond. */
const queryTimeoutMs = 1_000

/** The source of the job counts: a dispatcher, or an adapter around one. */
interface QueueSource<Info> {
  readonly hasQueue: boolean
  queues(): Promise<Info[]>
}

/**
 * Queries the queue engine for job counts, and shares each result among all callers. It queries at most once per second
 * and never runs two queries concurrently. To limit the load on the engine, it also waits nine times as long as the
 * last successful query took, up to 10 s.
 */
export class QueuePoller<Info = QueueInfo> {
  readonly #clock: Clock
  readonly #work: QueueSource<Info>
  /** The result of the latest query, which might still be pending. */
  #latestResult: Promise<readonly Info[] | undefined> | undefined
  #nextQueryAt = -Infinity
  #isPending = false

  constructor(clock: Clock, work: QueueSource<Info>) {
    this.#clock = clock
    this.#work = work
  }

  /**
   * Returns a promise of recent job counts, or undefined if the peer has no queue. The promise resolves with undefined
   * if the engine fails or doesn't respond within a second. It never rejects.
   */
  query(): Promise<readonly Info[] | undefined> | undefined {
    if (!this.#work.hasQueue) return (this.#latestResult = undefined)
    if (this.#isPending || this.#clock.now() < this.#nextQueryAt) return this.#latestResult
    return (this.#latestResult = this.#queryEngine())
  }

  #queryEngine(): Promise<readonly Info[] | undefined> {
    const startedAt = this.#clock.now()
    this.#nextQueryAt = startedAt + minQueryIntervalMs
    this.#isPending = true
    const onResult = (counts: readonly Info[]): readonly Info[] => {
      const now = this.#clock.now()
      this.#isPending = false
      this.#nextQueryAt = Math.max(
        this.#nextQueryAt,
        now + Math.min(queryCooldownFactor * (now - startedAt), maxCooldownMs),
      )
      // Cache the result for later callers, even if it arrived after the timeout.
      this.#latestResult = Promise.resolve(counts)
      return counts
    }
    const onError = (error: unknown): undefined => {
      this.#isPending = false
      log('queue engine failed: %O', error)
    }
    return raceTimeout(this.#clock, queryTimeoutMs, this.#work.queues().then(onResult, onError))
  }
}

/**
 * Creates a poller for `work.overview()`, whose large counts can be lower bounds. The dashboard and the metrics share
 * it. Only the metrics replace lower bounds with exact counts, because the dashboard polls too often to afford them.
 */
export function createOverviewPoller(clock: Clock, work: Dispatcher): QueuePoller<QueueOverview> {
  return new QueuePoller(clock, {
    get hasQueue() {
      return work.hasQueue
    },
    queues: () => work.overview(),
  })
}
