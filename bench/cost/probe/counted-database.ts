import { once } from 'node:events'
import { setImmediate as nextTurn, scheduler } from 'node:timers/promises'
import { syncBuiltinESMExports } from 'node:module'
import timers from 'node:timers'
import pg from 'pg'

/** If a queue has another statement to send, it does so within this many event loop iterations. */
const idleIterations = 20

/**
 * SQL that makes the server send a notice for each query that it runs, including queries inside functions, so that they
 * can be counted.
 */
const enableAutoExplainSql = `load 'auto_explain'; set auto_explain.log_min_duration = 0;
  set auto_explain.log_nested_statements = on; set auto_explain.log_level = info`

/**
 * `trips` is the number of round trips to the server, and `statements` is the number of queries that it runs, including
 * those inside functions.
 */
export type DatabaseTotals = Record<'trips' | 'statements', number>

/** A database whose connection pools count round trips and statements. */
export class CountedDatabase {
  readonly #url: string
  #totals: DatabaseTotals = { trips: 0, statements: 0 }
  readonly #pools: pg.Pool[] = []

  constructor(url: string) {
    this.#url = url
    // The engine avoids fake timers, so make the clocks that it uses virtual too.
    process.uptime = () => performance.now() / 1_000
    Object.assign(timers, { setTimeout, clearTimeout })
    syncBuiltinESMExports()
    scheduler.wait = (ms, { signal } = {}) =>
      new Promise((resolve) => {
        const timer = setTimeout(resolve, ms)
        signal?.addEventListener('abort', () => clearTimeout(timer))
      })
  }

  /**
   * Creates a connection pool that updates the counts. Because its options include a function, a queue that uses it
   * stays on this thread instead of starting a worker thread, and therefore runs in virtual time.
   */
  pool(): pg.Pool {
    const onConnect = async (client: pg.ClientBase): Promise<void> => {
      await client.query(enableAutoExplainSql)
      client.on('notice', () => this.#totals.statements++)
      ;(client as pg.Client).connection.on('readyForQuery', () => this.#totals.trips++)
    }
    const pool = new pg.Pool({ connectionString: this.#url, onConnect })
    this.#pools.push(pool)
    return pool
  }

  /** Resolves when no statement is in flight or about to be sent, however slow the server is. */
  async waitUntilIdle(): Promise<void> {
    for (let turns = 0; turns < idleIterations; turns++) {
      await nextTurn()
      const busy = this.#pools.find((pool) => pool.idleCount < pool.totalCount)
      if (busy === undefined) continue
      await once(busy, 'release')
      turns = 0
    }
  }

  /**
   * Returns the median counts of several runs. The median ignores the occasional run that renews a lease, since leases
   * expire on the server's real clock.
   */
  async measureMedians(runs: number, run: () => Promise<unknown>): Promise<DatabaseTotals> {
    const all: DatabaseTotals[] = []
    await this.waitUntilIdle()
    while (all.length < runs) {
      all.push((this.#totals = { trips: 0, statements: 0 }))
      await run()
      await this.waitUntilIdle()
    }
    const median = (quantity: keyof DatabaseTotals): number =>
      all.map((totals) => totals[quantity]).sort((a, b) => a - b)[runs >> 1] ?? NaN
    return { trips: median('trips'), statements: median('statements') }
  }
}
