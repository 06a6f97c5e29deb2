import { createDebug } from '../../common/debug.js'
import { errorCodeOf } from '../../common/thrown.js'
import { runReadOnly } from '../failures.js'
import { isReadOnlyError, type Query, statementTimeoutMs } from './connection.js'
import type { StatementScheduler } from './statement-scheduler.js'
import { renewLeaseSql } from './sql/leasing.js'
import type { SchemaInfo } from './wire.js'

const log = createDebug('telepathine:queue')

/** Timeout for paginated reads with version 1 of the SQL functions, which return all pages in a single result. */
const longStatementTimeoutMs = 30_000
/** Scales a statement's timeout with its size: the timeout grows by 1 ms for every this many bytes of arguments. */
const bytesPerTimeoutMs = 1_000

const deadlockCode = '40P01'
const serializationFailureCode = '40001'
/**
 * `beginSql` starts a `read committed` transaction. It includes `idleTimeoutSql`, whose timeout releases the row locks
 * of a process that stalls before committing.
 */
const idleTimeoutSql = `set local idle_in_transaction_session_timeout = ${statementTimeoutMs}`
const beginSql = `begin isolation level read committed; ${idleTimeoutSql}`

/** The SQL functions that make no user-visible changes. `empty_inbox` only moves jobs that are already stored. */
const readOnlyFunctions = new Set(
  'blob depths empty_inbox has list peers place read read_group record_changes rules'.split(' '),
)

/** The last row of a page when more pages follow. It contains the arguments for the next call. */
interface NextPage {
  readonly next: object
}

/** The methods of a {@link Database} as standalone functions that can be destructured. */
export interface SqlClient {
  readonly call: Database['call']
  readonly pages: Database['pages']
  readonly select: Database['select']
  readonly version: number
}

/**
 * Calls the schema's SQL functions, queuing the calls in a `StatementScheduler`. All failures are reported as
 * `ERR_QUEUE`.
 */
export class Database {
  readonly #scheduler: StatementScheduler
  readonly #schemaInfo: SchemaInfo
  /** Whether the default isolation level is stricter than `read committed`, which the SQL functions require. */
  #hasStricterIsolation: boolean

  constructor(scheduler: StatementScheduler, installed: SchemaInfo, hasStricterIsolation: boolean) {
    this.#scheduler = scheduler
    this.#schemaInfo = installed
    this.#hasStricterIsolation = hasStricterIsolation
  }

  /** The version of the SQL functions that this process calls. */
  get version(): number {
    return this.#schemaInfo.version
  }

  /**
   * Runs a plain query that locks no rows. It needs no SQL function, so it works with every schema version. Each `@` in
   * the query is replaced with the schema name.
   */
  select(kind: string, text: string): ReturnType<Query> {
    const statement = text.replaceAll('@', this.#schemaInfo.schema)
    return runReadOnly(() => this.#scheduler.use(kind, statementTimeoutMs, ({ query }) => query(statement)))
  }

  /** Calls an SQL function, and resolves to its rows. */
  call<Row>(name: string, args: unknown, payload?: Uint8Array): Promise<Row[]> {
    return this.#call(name, args, payload, statementTimeoutMs)
  }

  /** Calls a paginated SQL function, and resolves to the rows of all pages. Other calls can run between pages. */
  async pages<Row>(name: string, args: object): Promise<Row[]> {
    const timeoutMs = this.#schemaInfo.version === 1 ? longStatementTimeoutMs : statementTimeoutMs
    const rows: Row[] = []
    for (let next: object | undefined = { ...args, is_paged: true }; next !== undefined;) {
      const page: (Row | NextPage)[] = await this.#call(name, next, undefined, timeoutMs)
      next = page.find(isNextPage)?.next
      for (const row of page) if (!isNextPage(row)) rows.push(row)
    }
    return rows
  }

  async #call<Row>(name: string, args: unknown, payload: Uint8Array | undefined, timeoutMs: number): Promise<Row[]> {
    const { schema, version } = this.#schemaInfo
    const json = JSON.stringify(args)
    const values = [json, payload && Buffer.from(payload.buffer, payload.byteOffset, payload.length)]
    const run = async (query: Query): Promise<string> => {
      try {
        if (version === 1) return await this.#callV1Function(query, name, values)
        return String((await query(`call ${schema}.call_${version}('${name}', $1, $2, null)`, values))[0]?.[0])
      } catch (error) {
        // A serialization failure and a deadlock both roll the statement back, so it is safe to retry.
        if (errorCodeOf(error) === serializationFailureCode && !this.#hasStricterIsolation)
          this.#hasStricterIsolation = true
        else if (errorCodeOf(error) !== deadlockCode) throw error
        log('retrying %s: %O', name, error)
        return run(query)
      }
    }
    const sendingMs = (json.length + (payload?.length ?? 0)) / bytesPerTimeoutMs
    // Don't retry a batch (the `step` function) here. The batch runner rebuilds it for each attempt, so that it leaves
    // out consumers and lock requests that were stopped during an outage.
    const send = () => this.#scheduler.use(name, timeoutMs + sendingMs, ({ query }) => run(query), name === 'step')
    return JSON.parse(await (readOnlyFunctions.has(name) ? runReadOnly(send) : send())) as Row[]
  }

  /**
   * Calls a function in the schema of release 1.2.0. That schema has no procedure that sets the isolation level, and no
   * `renew` function.
   */
  async #callV1Function(query: Query, name: string, values: unknown[]): Promise<string> {
    const { schema } = this.#schemaInfo
    const hasStricterIsolation = this.#hasStricterIsolation
    if (hasStricterIsolation) await query(beginSql)
    try {
      const rows = await (name === 'renew'
        ? query(renewLeaseSql('$1::jsonb').replaceAll('@', schema), values.slice(0, 1))
        : query(`select it::text from ${schema}.${name}($1, $2) it`, values))
      if (hasStricterIsolation) await query('commit')
      return `[${rows.join()}]`
    } catch (error) {
      // Roll back explicitly, because the connection stays in use after a deadlock or a read-only error.
      if (hasStricterIsolation && (errorCodeOf(error) === deadlockCode || isReadOnlyError(error)))
        await query('rollback')
      throw error
    }
  }
}

function isNextPage(row: unknown): row is NextPage {
  return typeof row === 'object' && row !== null && 'next' in row
}
