/** Reads the work done in a PostgreSQL database from the server's statistics, without knowing its tables. */
import { queryOne, type PostgresServer } from './postgres-server.js'
import { until } from './time.js'
import { readProcessUsage } from './usage.js'

export class DatabaseUsage {
  readonly #serverUrl: string
  readonly #url: string

  constructor(server: PostgresServer, url: string) {
    this.#serverUrl = server.url
    this.#url = url
  }

  /** The process IDs of the database's connections. */
  async connections(): Promise<number[]> {
    const pids = await this.#query(
      `SELECT string_agg(pid::text, ' ') AS value FROM pg_stat_activity
      WHERE datname = $1 AND backend_type = 'client backend'`,
    )
    return pids?.split(' ').map(Number) ?? []
  }

  /** The CPU time of the open connections, other than `excluded`. */
  async cpuMs(excluded: readonly number[]): Promise<number> {
    const pids = (await this.connections()).filter((pid) => !excluded.includes(pid))
    return pids.reduce((sum, pid) => sum + readProcessUsage(pid).cpuMs, 0)
  }

  /**
   * The rows and index entries read so far, and the buffers used. A connection can delay its row counts until it
   * closes, so this waits until only the `remaining` connections are open.
   */
  async counts(remaining: readonly number[]): Promise<{ rows: number; buffers: number }> {
    const haveClosed = async (): Promise<boolean> => (await this.connections()).every((pid) => remaining.includes(pid))
    await until('the connections have closed', haveClosed, 30_000)
    const buffers = await this.#query(
      `SELECT sum(shared_blks_hit + shared_blks_read) AS value FROM pg_stat_statements
      JOIN pg_database d ON d.oid = dbid AND datname = $1 WHERE query NOT LIKE '%pg_stat_user_tables%'`,
    )
    const read = await queryOne(
      this.#url,
      `SELECT (SELECT sum(seq_tup_read) FROM pg_stat_user_tables)
        + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes) AS value`,
    )
    return { rows: Number(read?.['value']), buffers: Number(buffers) }
  }

  /** Runs a query about the database from another one, so that the query itself isn't counted. */
  async #query(text: string): Promise<string | undefined> {
    return (await queryOne(this.#serverUrl, text, [new URL(this.#url).pathname.slice(1)]))?.['value'] ?? undefined
  }
}
