import { createDebug } from '../../common/debug.js'
import { errorCodeOf } from '../../common/thrown.js'
import { runReadOnly } from '../failures.js'
import { isReadOnlyError, type Query, statementTimeoutMs } from './connection.js'
import type { StatementScheduler } from './statement-scheduler.js'
import { renewLeaseSql } from './sql/leasing.js'
import type { SchemaInfo } from './wire.js'

const log = createDebug('telepathine:queue')

/** Time limit of a statement with the functions of version 1, which return all pages at once. */
const longStatementTimeoutMs = 30_000
/** A statement's time limit grows by 1 ms for this many bytes of arguments. */
const bytesPerTimeoutMs = 1_000

const deadlock = '40P01'
const serializationFailure = '40001'
/** The idle timeout releases the row locks of a process that stalls before its commit. */
const beginSql = `begin isolation level read committed; set local idle_in_transaction_session_timeout = ${statementTimeoutMs}`

/** The functions that change nothing for users. `empty_inbox` only moves jobs that are stored already. */
const readOnlyFunctions = new Set(
  'blob depths empty_inbox has list peers place read read_group record_changes rules'.split(' '),
)

/** The row that ends a page if another page follows. It holds the arguments of the next call. */
interface NextPage {
  readonly next: object
}

/** The methods of a {@link Database}, which need no `this`. */
export interface SqlClient {
  readonly call: Database['call']
  readonly pages: Database['pages']
  readonly select: Database['select']
  readonly version: number
}

/** Calls the functions of the schema on one lane. Every failure is `ERR_QUEUE`. */
export class Database {
  readonly #scheduler: StatementScheduler
  readonly #installed: SchemaInfo
  /** Whether transactions have a stricter isolation by default. The functions need `read committed`. */
  #hasStricterIsolation: boolean

  constructor(scheduler: StatementScheduler, installed: SchemaInfo, hasStricterIsolation: boolean) {
    this.#scheduler = scheduler
    this.#installed = installed
    this.#hasStricterIsolation = hasStricterIsolation
  }

  /** The version of the SQL functions that this process calls. */
  get version(): number {
    return this.#installed.version
  }

  /** Runs a query that locks no row, so it needs no function, and works in each version. `@` stands for the schema. */
  select(kind: string, text: string): ReturnType<Query> {
    const statement = text.replaceAll('@', this.#installed.schema)
    return runReadOnly(() => this.#scheduler.use(kind, statementTimeoutMs, ({ query }) => query(statement)))
  }

  /** Resolves to the rows of a function. */
  call<Row>(name: string, args: unknown, payload?: Uint8Array): Promise<Row[]> {
    return this.#call(name, args, payload, statementTimeoutMs)
  }

  /** Resolves to the rows of all pages. Other calls have their turns in between. */
  async pages<Row>(name: string, args: object): Promise<Row[]> {
    const timeoutMs = this.#installed.version === 1 ? longStatementTimeoutMs : statementTimeoutMs
    const rows: Row[] = []
    for (let next: object | undefined = { ...args, is_paged: true }; next !== undefined;) {
      const page: (Row | NextPage)[] = await this.#call(name, next, undefined, timeoutMs)
      next = page.find(isNextPage)?.next
      for (const row of page) if (!isNextPage(row)) rows.push(row)
    }
    return rows
  }

  async #call<Row>(name: string, args: unknown, payload: Uint8Array | undefined, timeoutMs: number): Promise<Row[]> {
    const { schema, version } = this.#installed
    const json = JSON.stringify(args)
    const values = [json, payload && Buffer.from(payload.buffer, payload.byteOffset, payload.length)]
    const run = async (query: Query): Promise<string> => {
      try {
        if (version === 1) return await this.#callFirstVersion(query, name, values)
        return String((await query(`call ${schema}.call_${version}('${name}', $1, $2, null)`, values))[0]?.[0])
      } catch (error) {
        // A serialization failure and a deadlock both roll the statement back, so repeating it is safe.
        if (errorCodeOf(error) === serializationFailure && !this.#hasStricterIsolation)
          this.#hasStricterIsolation = true
        else if (errorCodeOf(error) !== deadlock) throw error
        log('retrying %s: %O', name, error)
        return run(query)
      }
    }
    const sendingMs = (json.length + (payload?.length ?? 0)) / bytesPerTimeoutMs
    // A step is put together anew for each try, so that a consumer or a lock can end during an outage.
    const send = () => this.#scheduler.use(name, timeoutMs + sendingMs, ({ query }) => run(query), name === 'step')
    return JSON.parse(await (readOnlyFunctions.has(name) ? runReadOnly(send) : send())) as Row[]
  }

  /** The schema of release 1.2.0 has no procedure that sets the isolation, and no function that only renews. */
  async #callFirstVersion(query: Query, name: string, values: unknown[]): Promise<string> {
    const { schema } = this.#installed
    const hasStricterIsolation = this.#hasStricterIsolation
    if (hasStricterIsolation) await query(beginSql)
    try {
      const rows = await (name === 'renew'
        ? query(renewLeaseSql('$1::jsonb').replaceAll('@', schema), values.slice(0, 1))
        : query(`select it::text from ${schema}.${name}($1, $2) it`, values))
      if (hasStricterIsolation) await query('commit')
      return `[${rows.join()}]`
    } catch (error) {
      // After these two errors, the connection stays in use.
      if (hasStricterIsolation && (errorCodeOf(error) === deadlock || isReadOnlyError(error))) await query('rollback')
      throw error
    }
  }
}

function isNextPage(row: unknown): row is NextPage {
  return typeof row === 'object' && row !== null && 'next' in row
}
