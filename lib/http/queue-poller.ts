import { raceTimeout } from '../common/async/wait.js'
import { createDebug } from '../common/debug.js'
import type { Clock } from '../common/time/clock.js'
import type { Dispatcher, QueueInfo, QueueOverview } from '../work/index.js'

const log = createDebug('telepathine:http')

/** Minimum time from one query to the next. */
const intervalMs = 1_000
/**
 * Minimum pause after an answer, as a multiple of the time it took. To count 20,000 dead letters, JetStream is busy for
 * 150 ms.
 */
const cooldownFactor = 9
const maxCooldownMs = 10_000
/** Readers wait for an answer this long. */
const timeoutMs = 1_000

/** A dispatcher, or a view of one. */
interface QueueSource<Info> {
  readonly hasQueue: boolean
  queues(): Promise<Info[]>
}

/**
 * Queries the queue engine for its job counts, and shares each answer between all readers. It queries at most once a
 * second, for at most a tenth of the time, and never while a query is pending.
 */
export class QueuePoller<Info = QueueInfo> {
  readonly #clock: Clock
  readonly #work: QueueSource<Info>
  /** The last answer, or the pending one. */
  #latestResult: Promise<readonly Info[] | undefined> | undefined
  #nextQueryAt = -Infinity
  #isPending = false

  constructor(clock: Clock, work: QueueSource<Info>) {
    this.#clock = clock
    this.#work = work
  }

  /**
   * Returns recent job counts, or undefined if the peer has no queue. Resolves with undefined if the engine does not
   * answer within a second. Never rejects.
   */
  query(): Promise<readonly Info[] | undefined> | undefined {
    if (!this.#work.hasQueue) return (this.#latestResult = undefined)
    if (this.#isPending || this.#clock.now() < this.#nextQueryAt) return this.#latestResult
    return (this.#latestResult = this.#queryEngine())
  }

  #queryEngine(): Promise<readonly Info[] | undefined> {
    const startedAt = this.#clock.now()
    this.#nextQueryAt = startedAt + intervalMs
    this.#isPending = true
    const onResult = (counts: readonly Info[]): readonly Info[] => {
      const now = this.#clock.now()
      this.#isPending = false
      this.#nextQueryAt = Math.max(this.#nextQueryAt, now + Math.min(cooldownFactor * (now - startedAt), maxCooldownMs))
      // later readers get an answer that came after the timeout
      this.#latestResult = Promise.resolve(counts)
      return counts
    }
    const onError = (error: unknown): undefined => {
      this.#isPending = false
      log('queue engine failed: %O', error)
    }
    return raceTimeout(this.#clock, timeoutMs, this.#work.queues().then(onResult, onError))
  }
}

/** Polls the overview. The dashboard asks too often for the full counts that the metrics have. */
export function createOverviewPoller(clock: Clock, work: Dispatcher): QueuePoller<QueueOverview> {
  return new QueuePoller(clock, {
    get hasQueue() {
      return work.hasQueue
    },
    queues: () => work.overview(),
  })
}
