import { refSystemTimers } from '../../common/async/timers.js'
import { type Deferred, deferred, sleep } from '../../common/async/wait.js'
import { getFailureInfo, markUnsent, withFailureInfo } from '../failures.js'
import { type PgConnection, isReadOnlyError, toQueueError } from './connection.js'
import { DisconnectedError, StalledConnectionError, type ConnectionSlot } from './connection-slots.js'

/** After a failure that took this long, waiting statements fail too, instead of each timing out in turn. */
const slowFailureMs = 1_000
/** Pause before each try to connect, while statements wait for the server. */
const reconnectDelayMs = 50
/** The last try to connect has this long, so that its error shows the real cause. */
const minConnectTimeoutMs = 250

type StatementCallback<T> = (connection: PgConnection) => Promise<T>

/**
 * The statements that share a connection slot. Every failure is `ERR_QUEUE`, with the facts of `../failures.ts`.
 *
 * An outage lasts from a lost or silent connection to the server's next answer. The lack of a connection is transient
 * until the outage has outlasted the slot's time to connect.
 */
export class StatementScheduler {
  /** Without this, no failure is transient. */
  waitsInOutages = false
  readonly #slot: ConnectionSlot
  /** Statements that wait for the connection, by kind. Bounded by what the callers request at a time. */
  readonly #waiting = new Map<string, Deferred<void>[]>()
  #isBusy = false
  /** When the present outage began, on the monotonic clock. */
  #outageStartedAt: number | undefined

  constructor(slot: ConnectionSlot) {
    this.#slot = slot
  }

  /**
   * Lends the connection. The time limit begins with the caller's turn, so a burst of calls is only slow. The kinds
   * take turns, so a burst of one kind does not hold up the others.
   *
   * @param triesOnce by default, an unsent statement stays the first of its kind after a transient failure
   */
  async use<T>(kind: string, timeoutMs: number, act: StatementCallback<T>, triesOnce = false): Promise<T> {
    for (let turn = this.#isBusy ? this.#enqueue(kind, 'push') : undefined; ;) {
      if (turn !== undefined) await turn
      this.#isBusy = true
      try {
        return await this.#attempt(kind, timeoutMs, act)
      } catch (error) {
        const { isUnsent, isTransient } = getFailureInfo(error)
        if (triesOnce || !isUnsent || !isTransient) throw error
        turn = this.#enqueue(kind, 'unshift')
      } finally {
        this.#runNext()
      }
    }
  }

  /** How much longer statements wait for the server. */
  get #remainingOutageWaitMs(): number {
    if (this.#outageStartedAt === undefined || !this.waitsInOutages) return 0
    return this.#outageStartedAt + this.#slot.connectTimeoutMs - performance.now()
  }

  async #attempt<T>(kind: string, timeoutMs: number, act: StatementCallback<T>): Promise<T> {
    const waitMs = this.#remainingOutageWaitMs
    if (waitMs > 0) await sleep(refSystemTimers, reconnectDelayMs)
    const startedAt = performance.now()
    try {
      const result = await this.#slot.use(
        timeoutMs,
        act,
        waitMs > 0 ? Math.max(waitMs, minConnectTimeoutMs) : undefined,
      )
      this.#outageStartedAt = undefined
      return result
    } catch (cause) {
      throw this.#handleFailure(kind, cause, startedAt)
    }
  }

  /** Returns the error for a failed statement, and rejects the waiting statements that would fail in the same way. */
  #handleFailure(kind: string, cause: unknown, startedAt: number): Error {
    const isDisconnected = cause instanceof DisconnectedError
    const isUnsent = isDisconnected ? cause.isUnsent : isReadOnlyError(cause)
    if (isFromServer(cause)) this.#outageStartedAt = undefined
    else this.#outageStartedAt ??= isDisconnected && !isUnsent ? performance.now() : startedAt
    const isTransient = isDisconnected && this.#remainingOutageWaitMs > 0
    const error = withFailureInfo(toQueueError(isDisconnected ? cause.cause : cause), { isUnsent, isTransient })
    if (isTransient || cause instanceof StalledConnectionError) return error
    if ((isDisconnected && isUnsent) || performance.now() - startedAt > slowFailureMs) {
      const forWaiting = markUnsent(error)
      // An error from the server, such as a lock timeout, fails only waiting statements of the same kind.
      for (const failed of isFromServer(cause) ? [kind] : this.#waiting.keys()) {
        for (const { reject } of this.#waiting.get(failed) ?? []) reject(forWaiting)
        this.#waiting.delete(failed)
      }
    }
    return error
  }

  #enqueue(kind: string, how: 'push' | 'unshift'): Promise<void> {
    const turn = deferred()
    const queue = this.#waiting.get(kind) ?? []
    queue[how](turn)
    this.#waiting.set(kind, queue)
    return turn.promise
  }

  #runNext(): void {
    const [next] = this.#waiting
    this.#isBusy = next !== undefined
    if (next === undefined) return
    const [kind, queue] = next
    queue.shift()?.resolve()
    this.#waiting.delete(kind)
    if (queue.length > 0) this.#waiting.set(kind, queue)
  }
}

function isFromServer(cause: unknown): boolean {
  return cause instanceof Error && 'severity' in cause
}
