import type { Socket } from 'node:net'
import type { Pool, PoolClient, QueryArrayResult } from 'pg'
import { aliveTimers } from '../../common/async/timers.js'
import { type Deferred, deferred, within } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { codeOf, messageOf } from '../../common/thrown.js'
import { callOf } from './wire.js'

const log = createDebug('telepathine:queue')

/** Time that a statement has, with the time to connect. */
export const statementMs = 5_000
/** Time of a statement whose result has no fixed size. */
export const longStatementMs = 30_000
/** A statement has another millisecond for this many bytes of arguments. */
const bytesPerMs = 1_000

/** Most connections that one {@link Database} uses at a time. */
export const connectionsMax = 2
/** After a failure that took this long, the statements that wait fail too. Each would take as long. */
const slowFailureMs = 1_000

const deadlock = '40P01'
const serializationFailure = '40001'
/** The second setting frees the rows of a process that stands still before its commit. */
const begin = `begin isolation level read committed; set local idle_in_transaction_session_timeout = ${statementMs}`

const ignore = (): void => undefined

export interface CallOptions {
  readonly payload?: Uint8Array | undefined
  readonly limitMs?: number
}

/** Runs statements on a pool within a time limit. Every failure is `ERR_QUEUE`. */
export class Database {
  /** Whether transactions have a stricter isolation by default. The functions need `read committed`. */
  isStrict = false
  readonly #pool: Pool
  readonly #schema: string
  /** Statements that wait for one of the connections. Bounded by what the callers request at a time. */
  readonly #waiting: Deferred<void>[] = []
  #running = 0

  constructor(pool: Pool, schema: string) {
    this.#pool = pool
    this.#schema = schema
  }

  /** Calls a function of the schema, and resolves to its rows. */
  async call<Row>(name: string, args: unknown, { payload, limitMs = statementMs }: CallOptions = {}): Promise<Row[]> {
    const json = JSON.stringify(args)
    const values = [json, payload && Buffer.from(payload.buffer, payload.byteOffset, payload.length)]
    const run = async (client: PoolClient): Promise<QueryArrayResult<[string]>> => {
      const { isStrict } = this
      if (isStrict) await client.query(begin)
      try {
        const result = await client.query<[string]>({ text: callOf(this.#schema, name), values, rowMode: 'array' })
        if (isStrict) await client.query('commit')
        return result
      } catch (error) {
        // both have rolled the statement back
        if (codeOf(error) === serializationFailure && !isStrict) this.isStrict = true
        else if (codeOf(error) !== deadlock) throw error
        log('repeating %s: %O', name, error)
        if (isStrict) await client.query('rollback')
        return run(client)
      }
    }
    const { rows } = await this.use(limitMs + (json.length + (payload?.length ?? 0)) / bytesPerMs, run)
    return rows.map(([text]) => JSON.parse(text) as Row)
  }

  localAddress(): Promise<string | undefined> {
    return this.use(statementMs, async (client) => {
      return (client as unknown as { readonly connection?: { readonly stream: Partial<Socket> } }).connection?.stream
        .localAddress
    })
  }

  /** Lends a connection. The time limit begins with the caller's turn, so a burst of calls is only slow. */
  async use<T>(limitMs: number, act: (client: PoolClient) => Promise<T>): Promise<T> {
    if (this.#running < connectionsMax) {
      this.#running++
    } else {
      const turn = deferred()
      this.#waiting.push(turn)
      await turn.promise
    }
    const beganAt = performance.now()
    try {
      return await this.#lend(limitMs, act)
    } catch (error) {
      if (performance.now() - beganAt > slowFailureMs) for (const { reject } of this.#waiting.splice(0)) reject(error)
      throw error
    } finally {
      const next = this.#waiting.shift()
      if (next === undefined) this.#running--
      else next.resolve()
    }
  }

  /** Any failure closes the connection: after a failover, only a new one finds the new primary. */
  async #lend<T>(limitMs: number, act: (client: PoolClient) => Promise<T>): Promise<T> {
    let client: PoolClient | undefined
    let isOver = false
    const run = async (): Promise<[T] | undefined> => {
      const connected = await this.#connect()
      if (isOver) {
        connected.off('error', ignore).release()
        return undefined
      }
      client = connected
      return [await act(client)]
    }
    try {
      const done = await within(aliveTimers, limitMs, run())
      if (done === undefined) throw new Error(`no answer within ${Math.round(limitMs / 1_000)} s`)
      client?.off('error', ignore).release()
      return done[0]
    } catch (error) {
      client?.release(true)
      throw queueError(error)
    } finally {
      isOver = true
    }
  }

  /** A lent connection that breaks emits an error, perhaps before a promise could resolve. */
  #connect(): Promise<PoolClient> {
    return new Promise((resolve, reject) => {
      this.#pool.connect((error, client) => (client ? resolve(client.on('error', ignore)) : reject(error)))
    })
  }
}

/** The error of a failed statement. A host with several addresses fails with an error for each, and no message. */
export function queueError(cause: unknown): TelepathineError {
  if (cause instanceof TelepathineError) return cause
  const message = cause instanceof AggregateError ? cause.errors.map(messageOf).join(', ') : messageOf(cause)
  return new TelepathineError('ERR_QUEUE', `PostgreSQL: ${message}`, { cause })
}
