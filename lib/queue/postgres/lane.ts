import { randomUUID } from 'node:crypto'
import type { Socket } from 'node:net'
import type { Pool, PoolClient } from 'pg'
import { aliveTimers } from '../../common/async/timers.js'
import { type Deferred, deferred, sleep, within } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { codeOf, messageOf } from '../../common/thrown.js'

const log = createDebug('telepathine:queue')

/** Time that a statement has. A connection has as long to open, unless its pool sets another time. */
export const statementMs = 5_000
/** After a failure that took this long, the statements that wait fail too. Each would take as long. */
const slowFailureMs = 1_000
/** Pause before another look at a server process that was told to end. */
const endingMs = 20
/** Most ids of abandoned server processes that are remembered. */
const abandonedMax = 16

export const insufficientPrivilege = '42501'
const tooManyConnections = '53300'

const ignore = (): void => undefined

/** Runs a statement. Resolves to its rows, whose columns MUST be text: users may change how `pg` parses other types. */
export type Query = (text: string, values?: unknown[]) => Promise<(string | null)[][]>

/**
 * One connection at a time out of a pool, for statements within a time limit. Every failure is `ERR_QUEUE`.
 *
 * A server process outlives its closed connection while it waits for a standby, a disk or a lost client. So after a
 * failure, the next connection ends that process, and runs no other statement until it is gone.
 */
export class Lane {
  readonly #pool: Pool
  readonly #siblings: Lane[]
  /** Begins each statement, so that the server's list of processes shows those of this lane, also behind a pooler. */
  readonly #mark = `/* telepathine ${randomUUID()} */ `
  /** Statements that wait for the connection, by kind. Bounded by what the callers request at a time. */
  readonly #waiting = new Map<string, Deferred<void>[]>()
  /** The process ids of connections that were closed after a failure. */
  #abandoned: number[] = []
  #isBusy = false

  /** @param siblings the lanes of one engine, which this one joins */
  constructor(pool: Pool, siblings: Lane[]) {
    this.#pool = pool
    this.#siblings = siblings
    siblings.push(this)
  }

  localAddress(): Promise<string | undefined> {
    return this.use('address', statementMs, async (_, client) => {
      return (client as unknown as { readonly connection?: { readonly stream: Partial<Socket> } }).connection?.stream
        .localAddress
    })
  }

  /**
   * Lends the connection. The time limit begins with the caller's turn, so a burst of calls is only slow. The kinds
   * take turns, so a burst of one does not hold up the others.
   */
  async use<T>(kind: string, limitMs: number, act: (query: Query, client: PoolClient) => Promise<T>): Promise<T> {
    if (this.#isBusy) {
      const turn = deferred()
      const line = this.#waiting.get(kind) ?? []
      line.push(turn)
      this.#waiting.set(kind, line)
      await turn.promise
    }
    this.#isBusy = true
    const beganAt = performance.now()
    try {
      return await this.#lend(await this.#connect(), limitMs, act)
    } catch (cause) {
      if (codeOf(cause) === tooManyConnections && this.#abandoned.length > 0) await this.#makeRoom()
      const error = queueError(cause)
      if (performance.now() - beganAt > slowFailureMs) {
        for (const { reject } of [...this.#waiting.values()].flat()) reject(error)
        this.#waiting.clear()
      }
      throw error
    } finally {
      this.#passOn()
    }
  }

  #passOn(): void {
    const [next] = this.#waiting
    this.#isBusy = next !== undefined
    if (next === undefined) return
    const [kind, line] = next
    line.shift()?.resolve()
    this.#waiting.delete(kind)
    if (line.length > 0) this.#waiting.set(kind, line)
  }

  /** Any failure closes the connection: after a failover, only a new one finds the new primary. */
  async #lend<T>(
    client: PoolClient,
    limitMs: number,
    act: (query: Query, client: PoolClient) => Promise<T>,
  ): Promise<T> {
    let isOver = false
    let isUnreplicated = false
    // the text of a warning depends on the server's language
    const heed = ({ routine }: { readonly routine?: string | undefined }): void => {
      isUnreplicated ||= routine === 'SyncRepWaitForLSN'
    }
    const query: Query = async (text, values = []) => {
      if (isOver) throw new Error('the connection was closed')
      const results = await client.query<string[]>({ text: this.#mark + text, values, rowMode: 'array' })
      if (isUnreplicated) throw new Error('the wait for a synchronous standby was cancelled, so the commit may be lost')
      // a text with several statements has a result for each
      return [results].flat().at(-1)?.rows ?? []
    }
    const run = async (): Promise<[T]> => {
      if (this.#abandoned.length > 0) await this.#endAbandoned(query)
      return [await act(query, client)]
    }
    client.on('notice', heed)
    try {
      const done = await within(aliveTimers, limitMs, run())
      if (done === undefined) throw new Error(`no answer within ${Math.round(limitMs / 1_000)} s`)
      client.off('notice', heed).off('error', ignore).release()
      return done[0]
    } catch (error) {
      const { processID } = client as { readonly processID?: number | null }
      this.#abandoned = [...this.#abandoned.slice(1 - abandonedMax), Math.trunc(Number(processID)) || 0]
      client.release(true)
      throw error
    } finally {
      isOver = true
    }
  }

  /** The abandoned process may fill a connection limit. Then a free sibling ends it, the lane of the leases last. */
  async #makeRoom(): Promise<void> {
    const sibling = this.#siblings.findLast((lane) => !lane.#isBusy && lane.#abandoned.length === 0)
    await sibling
      ?.use('room', statementMs, (query) => this.#terminate(query))
      .catch((error: unknown) => log('%O', error))
  }

  async #endAbandoned(query: Query): Promise<void> {
    while ((await this.#terminate(query)).length > 0) await sleep(aliveTimers, endingMs)
    this.#abandoned = []
  }

  /**
   * Tells the abandoned processes to end, and resolves to a row for each. An idle process counts only if it is the
   * abandoned one itself. Behind a pooler, it serves other clients now.
   */
  #terminate(query: Query): ReturnType<Query> {
    const own = `from pg_catalog.pg_stat_activity where pid <> pg_backend_pid() and starts_with(query, '${this.#mark}')`
    const isAbandoned = `state <> 'idle' or pid in (${this.#abandoned.join()})`
    const end = `select pg_terminate_backend(pid)::text ${own} and (${isAbandoned})`
    // only the role that has logged in sees its processes
    return query(`set local role none; ${end}`).catch((error: unknown) => {
      if (codeOf(error) !== insufficientPrivilege) throw error
      log('%O', error)
      return query(`select pid::text ${own} and state <> 'idle'`)
    })
  }

  /** A lent connection that breaks emits an error, perhaps before a promise could resolve. */
  async #connect(): Promise<PoolClient> {
    const limitMs = connectMsOf(this.#pool.options)
    const connecting = new Promise<PoolClient>((resolve, reject) => {
      this.#pool.connect((error, client) => (client ? resolve(client.on('error', ignore)) : reject(error)))
    })
    // the pool may have a timer of the same length, whose message names no time
    const client = await within(aliveTimers, limitMs, connecting).catch((error: unknown) => {
      if (!/connection timeout|when trying to connect|timeout expired/.test(messageOf(error))) throw error
    })
    if (client !== undefined) return client
    connecting.then((late) => late.off('error', ignore).release(), ignore)
    throw new Error(`connection timeout after ${limitMs} ms`)
  }
}

/** The time that a connection has to open. `connect_timeout` in a URL is in seconds, as for `psql`. */
export function connectMsOf(options: Pick<Pool['options'], 'connectionString' | 'connectionTimeoutMillis'>): number {
  const seconds = /[?&]connect_timeout=(\d+)/.exec(options.connectionString ?? '')?.[1]
  return Number(options.connectionTimeoutMillis) || Number(seconds) * 1_000 || statementMs
}

/** The error of a failed statement. A host with several addresses fails with an error for each, and no message. */
export function queueError(cause: unknown): TelepathineError {
  if (cause instanceof TelepathineError) return cause
  const message = cause instanceof AggregateError ? cause.errors.map(messageOf).join(', ') : messageOf(cause)
  return new TelepathineError('ERR_QUEUE', `PostgreSQL: ${message}`, { cause })
}
