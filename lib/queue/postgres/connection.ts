import type { Socket } from 'node:net'
import type { Pool, PoolClient } from 'pg'
import { raceTimeout } from '../../common/async/wait.js'
import { redactedError } from '../../common/arguments.js'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf, errorMessage } from '../../common/thrown.js'
import { maxTimerDelayMs } from '../../common/time/clock.js'
import { explainUntrustedCert } from '../authorities.js'
import { markUnsent } from '../failures.js'
import { hasCustomCa } from './address.js'
import { watchStandby } from './standby.js'
import { ioTimers } from './timers.js'

/** Timeout for a statement. It is also the default timeout for opening a connection. */
export const statementTimeoutMs = 5_000
/** How long to wait for the server to confirm that a connection is closed. */
const closeTimeoutMs = 1_000

export const insufficientPrivilegeCode = '42501'
export const deadlockCode = '40P01'

/** Resolves to undefined instead of rejecting if the role lacks a privilege. */
export function ignorePermissionError<T>(response: Promise<T>): Promise<T | undefined> {
  return response.catch((error: unknown) =>
    errorCodeOf(error) === insufficientPrivilegeCode ? undefined : Promise.reject(error),
  )
}

const ignore = (): void => undefined

/**
 * Runs a statement and resolves to its rows. All columns MUST be text, because the application may have changed how
 * `pg` parses other types.
 */
export type Query = (text: string, values?: unknown[]) => Promise<(string | null)[][]>

/** Wraps a `pg` client while it is checked out of its pool. */
export class PgConnection {
  readonly #client: PoolClient
  readonly #sqlComment: string
  readonly #onBroken: () => void
  readonly #checkStandby: () => void
  #isReleased = false
  #isBroken = false
  #isQueryInFlight = false

  /**
   * Checks out a connection from a pool, with a timeout.
   *
   * @param sqlComment an SQL comment to prepend to each statement
   * @param onBroken called if the server or the network closes the connection
   */
  static async open(
    pool: Pool,
    timeoutMs: number,
    sqlComment: string,
    onBroken: (connection: PgConnection) => void,
  ): Promise<PgConnection> {
    // Use a callback so that the error listener is attached immediately. With a promise, the client could emit an
    // unhandled error first.
    const opening = new Promise<PgConnection>((resolve, reject) => {
      pool.connect((error, client) =>
        client ? resolve(new PgConnection(client, sqlComment, onBroken)) : reject(error),
      )
    })
    // The pool's own timeout may fire first. Its message doesn't include the duration, so the error below replaces it.
    const connection = await raceTimeout(ioTimers, timeoutMs, opening).catch((error: unknown) => {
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

  /** The PID of the backend (server process). Behind a pooler, it isn't a real PID. */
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
    const results = await this.#send(() =>
      this.#client.query<string[]>({ text: this.#sqlComment + text, values, rowMode: 'array' }),
    )
    // A query with several statements returns one result for each, so use the last one.
    return [results].flat().at(-1)?.rows ?? []
  }

  /** Calls a procedure, and resolves to its parameter `it`. This avoids a config object, which `pg` is slow to copy. */
  async call(text: string, values: unknown[]): Promise<string> {
    const { rows } = await this.#send(() => this.#client.query<{ it: string }>(this.#sqlComment + text, values))
    return String(rows[0]?.it)
  }

  async #send<Result>(start: () => Promise<Result>): Promise<Result> {
    if (this.#isReleased) throw new Error('the connection was closed')
    this.#isQueryInFlight = true
    try {
      const result = await start()
      this.#checkStandby()
      return result
    } finally {
      this.#isQueryInFlight = false
    }
  }

  /**
   * Whether a statement failed because the connection was closed. The error code is checked too, because the server
   * sends its error before the socket closes.
   */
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
   * Closes the connection, and waits up to `closeTimeoutMs` for the socket to close. If the connection was idle, that
   * confirms that its backend has exited.
   */
  async close(): Promise<void> {
    if (this.#isReleased) return
    this.#isReleased = true
    const ended = new Promise((resolve) => this.#client.once('end', resolve))
    this.#client.release(true)
    // With the `pipeline` option, `pg` would keep the socket open until the response arrives, which may be never.
    if (this.#isQueryInFlight) this.#socket?.destroy?.()
    await raceTimeout(ioTimers, closeTimeoutMs, ended)
  }
}

/**
 * Returns the timeout for opening a connection, in ms. `connect_timeout` and `PGCONNECT_TIMEOUT` are in seconds, as in
 * libpq.
 *
 * A value of 0 selects the default instead of disabling the timeout, because a connection that never opens would stall
 * the queue permanently. `PGCONNECT_TIMEOUT` can only lengthen the default: `pg` itself ignores it, so a low value is
 * assumed to be meant for other programs.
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
 * Whether PgBouncer rejected a statement because it has no server connection. The message has to be checked, because
 * the error code is the same when the server is lost during the statement.
 */
export function isPoolerRejection(error: unknown): boolean {
  const rejectionPattern = /^(pgbouncer cannot connect to server|server login has been failing|query_wait_timeout)/
  return errorCodeOf(error) === '08P01' && rejectionPattern.test(errorMessage(error))
}

/** Whether a read-only server rejected a statement, in which case the statement wrote nothing. */
export function isReadOnlyError(error: unknown): boolean {
  return errorCodeOf(error instanceof TelepathineError ? error.cause : error) === '25006'
}

/**
 * Waits for a read that was batched with other calls, and runs `fallback` instead if a read-only server rejects the
 * batch. A single write makes the server reject the whole statement, so the read has to be retried on its own.
 */
export function withReadOnlyFallback<T>(shared: Promise<T>, fallback: () => Promise<T>): Promise<T> {
  return shared.catch((error: unknown) => (isReadOnlyError(error) ? fallback() : Promise.reject(error)))
}

/**
 * Converts a failed statement's error to `ERR_QUEUE`. A host with several addresses fails with an `AggregateError` that
 * has no message, so the individual messages are joined.
 */
export function toQueueError(cause: unknown): TelepathineError {
  if (cause instanceof TelepathineError) return cause
  const message = cause instanceof AggregateError ? cause.errors.map(errorMessage).join(', ') : errorMessage(cause)
  const error = redactedError('ERR_QUEUE', `PostgreSQL: ${message}`, { cause })
  return isReadOnlyError(cause) ? markUnsent(error) : error
}
