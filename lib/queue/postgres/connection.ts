import type { Socket } from 'node:net'
import type { Pool, PoolClient } from 'pg'
import { refSystemTimers } from '../../common/async/timers.js'
import { raceTimeout } from '../../common/async/wait.js'
import { redactedError } from '../../common/arguments.js'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf, errorMessage } from '../../common/thrown.js'
import { maxTimerDelayMs } from '../../common/time/clock.js'
import { explainUntrustedCert } from '../authorities.js'
import { markUnsent } from '../failures.js'
import { hasCustomCa } from './address.js'
import { watchStandby } from './standby.js'

/** Time limit of a statement. It also limits opening a connection, unless the pool sets its own limit. */
export const statementTimeoutMs = 5_000
/** Time that the server has to confirm the end of a connection. */
const closeTimeoutMs = 1_000

export const insufficientPrivilege = '42501'

/** Resolves to undefined if the role lacks a right. */
export function ignorePermissionError<T>(response: Promise<T>): Promise<T | undefined> {
  return response.catch((error: unknown) =>
    errorCodeOf(error) === insufficientPrivilege ? undefined : Promise.reject(error),
  )
}

const ignore = (): void => undefined

/** Runs a statement. Resolves to its rows, whose columns MUST be text: users may change how `pg` parses other types. */
export type Query = (text: string, values?: unknown[]) => Promise<(string | null)[][]>

/** A client of `pg` from the moment that its pool lends it. */
export class PgConnection {
  readonly #client: PoolClient
  readonly #sqlComment: string
  readonly #onBroken: () => void
  readonly #checkStandby: () => void
  #isReleased = false
  #isBroken = false
  #isQueryInFlight = false

  /**
   * @param mark a comment that begins each statement
   * @param broke called if the server or the network ends the connection
   */
  static async open(
    pool: Pool,
    sqlComment: string,
    onBroken: (connection: PgConnection) => void,
  ): Promise<PgConnection> {
    const timeoutMs = getConnectTimeoutMs(pool.options)
    // A callback attaches the error listener at once. With a promise, the client could emit an unhandled error first.
    const opening = new Promise<PgConnection>((resolve, reject) => {
      pool.connect((error, client) =>
        client ? resolve(new PgConnection(client, sqlComment, onBroken)) : reject(error),
      )
    })
    // The pool's own timeout may fire first. Its message names no duration, so the error below replaces it.
    const connection = await raceTimeout(refSystemTimers, timeoutMs, opening).catch((error: unknown) => {
      const why = explainUntrustedCert(error)
      if (why !== undefined && !hasCustomCa(pool)) {
        throw redactedError('ERR_QUEUE', `PostgreSQL: ${why}`, { cause: error })
      }
      if (!/connection timeout|when trying to connect|timeout expired/.test(errorMessage(error))) throw error
    })
    if (connection !== undefined) return connection
    opening.then((late) => late.close(), ignore)
    throw new Error(`connection timeout after ${timeoutMs} ms`)
  }

  private constructor(client: PoolClient, sqlComment: string, onBroken: (connection: PgConnection) => void) {
    this.#client = client
    this.#sqlComment = sqlComment
    this.#onBroken = () => {
      this.#isBroken = true
      onBroken(this)
    }
    client.on('error', this.#onBroken)
    this.#checkStandby = watchStandby(client)
  }

  /** The id of the server process. Behind a pooler, the id is made up. */
  get pid(): number {
    return Math.trunc(Number((this.#client as { readonly processID?: number | null }).processID)) || 0
  }

  get localAddress(): string | undefined {
    return this.#socket?.localAddress
  }

  get #socket(): Partial<Socket> | undefined {
    const { connection } = this.#client as unknown as { readonly connection?: { readonly stream: Partial<Socket> } }
    return connection?.stream
  }

  readonly query: Query = async (text, values = []) => {
    if (this.#isReleased) throw new Error('the connection was closed')
    this.#isQueryInFlight = true
    const results = await this.#client
      .query<string[]>({ text: this.#sqlComment + text, values, rowMode: 'array' })
      .finally(() => (this.#isQueryInFlight = false))
    this.#checkStandby()
    // a text with several statements has a result for each
    return [results].flat().at(-1)?.rows ?? []
  }

  /** Whether a statement has failed because the connection ended. A server reports that before it hangs up. */
  isDisconnectError(error: unknown): boolean {
    return this.#isBroken || /^(57P|08)/.test(String(errorCodeOf(error)))
  }

  /** Returns the client to its pool. */
  release(): void {
    if (this.#isReleased) return
    this.#isReleased = true
    this.#client.off('error', this.#onBroken).release()
  }

  /**
   * Closes the connection, and waits up to `closingMs` for the socket to end. For an idle connection, that end shows
   * that the server process has exited.
   */
  async close(): Promise<void> {
    if (this.#isReleased) return
    this.#isReleased = true
    const ended = new Promise((resolve) => this.#client.once('end', resolve))
    this.#client.release(true)
    // With `pipeline`, `pg` would keep the socket until the answer comes, which may be never.
    if (this.#isQueryInFlight) this.#socket?.destroy?.()
    await raceTimeout(refSystemTimers, closeTimeoutMs, ended)
  }
}

/**
 * The time that a connection has to open. `connect_timeout` and `PGCONNECT_TIMEOUT` are in seconds, as for libpq.
 *
 * 0 gives the default, because one connection that never opens would stop the queue for good. `pg` ignores the
 * variable, so a low value is meant for other programs, and does not shorten the default.
 */
export function getConnectTimeoutMs(
  options: Pick<Pool['options'], 'connectionString' | 'connectionTimeoutMillis'>,
): number {
  const seconds = /[?&]connect_timeout=(\d+)/.exec(options.connectionString ?? '')?.[1]
  const defaultMs = Math.max(Number(process.env['PGCONNECT_TIMEOUT']) * 1_000 || 0, statementTimeoutMs)
  const given = [Number(options.connectionTimeoutMillis), Number(seconds) * 1_000]
  return Math.min(given.find((ms) => ms > 0) ?? defaultMs, maxTimerDelayMs)
}

/**
 * Whether PgBouncer has refused a statement because it has no server. Only the text shows that: the code is the same
 * for a server that is lost within the statement.
 */
export function isPoolerRejection(error: unknown): boolean {
  const rejectionPattern = /^(pgbouncer cannot connect to server|server login has been failing|query_wait_timeout)/
  return errorCodeOf(error) === '08P01' && rejectionPattern.test(errorMessage(error))
}

/** Whether a read-only server has refused a statement. The statement has then written nothing. */
export function isReadOnlyError(error: unknown): boolean {
  return errorCodeOf(error instanceof TelepathineError ? error.cause : error) === '25006'
}

/** A read-only server refuses a whole statement for one write in it. A read in that statement then goes on `alone`. */
export function withReadOnlyFallback<T>(shared: Promise<T>, fallback: () => Promise<T>): Promise<T> {
  return shared.catch((error: unknown) => (isReadOnlyError(error) ? fallback() : Promise.reject(error)))
}

/** The error of a failed statement. A host with several addresses fails with an error for each, and no message. */
export function toQueueError(cause: unknown): TelepathineError {
  if (cause instanceof TelepathineError) return cause
  const message = cause instanceof AggregateError ? cause.errors.map(errorMessage).join(', ') : errorMessage(cause)
  const error = redactedError('ERR_QUEUE', `PostgreSQL: ${message}`, { cause })
  return isReadOnlyError(cause) ? markUnsent(error) : error
}
