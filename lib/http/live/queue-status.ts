import type { QueueOverview } from '../../work/index.js'
import type { QueuePoller } from '../queue-poller.js'
import type { QueueRow, QueueState } from './protocol.js'

const maxRows = 1_000
/** Maximum number of peer names listed in a row. */
const maxPeersPerRow = 10

/** Caches the last known job counts of a peer's queue, so that the feed never has to wait for the queue engine. */
export class QueueStatus {
  /** Up to `maxRows` rows. While the engine is unresponsive, they keep the last known counts. */
  rows: readonly QueueRow[] = []
  /**
   * The queue's state, or null if there is no queue. It is replaced with a new object on each change, so it can be
   * compared by identity.
   */
  state: QueueState | null = null
  readonly #poller: QueuePoller<QueueOverview>
  readonly #now: () => number
  #latestQuery: ReturnType<QueuePoller<QueueOverview>['query']>

  /** @param now returns the Unix time in ms */
  constructor(poller: QueuePoller<QueueOverview>, now: () => number) {
    this.#poller = poller
    this.#now = now
  }

  /**
   * Requests new job counts if the poller is due for a query. `rows` and `state` are updated when the result arrives.
   */
  update(): void {
    const query = this.#poller.query()
    if (query === this.#latestQuery) return
    this.#latestQuery = query
    if (query === undefined) {
      this.rows = []
      this.state = null
      return
    }
    this.state ??= { silentSince: null, more: 0 }
    void query.then((queues) => {
      if (query === this.#latestQuery) this.#handleResult(queues)
    })
  }

  #handleResult(queues: readonly QueueOverview[] | undefined): void {
    const { silentSince = null, more = 0 } = this.state ?? {}
    if (queues === undefined) {
      if (silentSince === null) this.state = { silentSince: this.#now(), more }
      return
    }
    this.rows = (queues.length > maxRows ? queues.toSorted((a, b) => rowPriority(b) - rowPriority(a)) : queues)
      .slice(0, maxRows)
      .map(toQueueRow)
    const omitted = queues.length - this.rows.length
    if (silentSince !== null || omitted !== more) this.state = { silentSince: null, more: omitted }
  }
}

/**
 * Ranks job names for truncating the table. Names with dead letters rank highest, then those without a worker, then
 * those with waiting jobs.
 */
function rowPriority({ isUnserved, dead = 0, waiting }: QueueOverview): number {
  return dead > 0 ? 3 : isUnserved ? 2 : Math.min(waiting, 1)
}

function toQueueRow(info: QueueOverview): QueueRow {
  const { name, waiting, delayed = null, running = null, dead = null, unreadable = 0 } = info
  const { isPaused = false, perSecond = null, workers, isUnserved, oldestDueAt = null, atLeast } = info
  const { concurrency = null, groupConcurrency = null } = info
  const otherQueues = info.otherQueues?.slice(0, maxPeersPerRow).join(', ') ?? ''
  return {
    key: name,
    waiting,
    delayed,
    running,
    dead,
    unreadable,
    isPaused,
    perSecond,
    concurrency,
    groupConcurrency,
    otherQueues,
    workerCount: workers.length,
    workerNames: workers.slice(0, maxPeersPerRow).join(', '),
    isUnserved,
    oldestDueAt,
    atLeast: atLeast.join(),
  }
}
