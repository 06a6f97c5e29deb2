import { type Deferred, deferred, sleep } from '../../common/async/wait.js'
import { getFailureInfo, markUnsent, withFailureInfo } from '../failures.js'
import { type PgConnection, isReadOnlyError, toQueueError } from './connection.js'
import { DisconnectedError, StalledConnectionError, type ConnectionSlot } from './connection-slots.js'
import { ioTimers, realClock } from './timers.js'

/**
 * If a statement takes longer than this to fail, and the failure isn't transient, the statements queued behind it fail
 * too, instead of each timing out in turn. An error from the server affects only statements of the same kind.
 */
const slowFailureThresholdMs = 1_000
/** Delay before each connection attempt during an outage. */
const reconnectDelayMs = 50
/** Minimum timeout for the last connection attempt, so that its error shows the real cause instead of a timeout. */
const minConnectTimeoutMs = 250

type StatementCallback<T> = (connection: PgConnection) => Promise<T>

/**
 * Queues the statements that share a connection slot. All failures are reported as `ERR_QUEUE`, with the failure info
 * defined in `../failures.ts`.
 *
 * An outage starts when the connection is lost or stops responding, and ends with the server's next response. A missing
 * connection is treated as a transient failure until the outage has lasted longer than the slot's connection timeout.
 */
export class StatementScheduler {
  /** Whether statements wait for the server during an outage. If false, no failure is treated as transient. */
  waitsDuringOutages = false
  readonly #slot: ConnectionSlot
  /** The statements that are waiting for the connection, by kind. Bounded by the number of concurrent calls. */
  readonly #waitingByKind = new Map<string, Deferred<void>[]>()
  #isBusy = false
  /** When the current outage started, on the monotonic clock. */
  #outageStartedAt: number | undefined

  constructor(slot: ConnectionSlot) {
    this.#slot = slot
  }

  /**
   * Runs a function with the connection once it is available. The timeout starts only then, so a burst of calls is slow
   * but doesn't time out. The kinds of statement are served round-robin, so a burst of one kind doesn't delay the
   * others.
   *
   * @param triesOnce disables retries. By default, a statement that wasn't sent because of a transient failure is
   *   retried ahead of the others of its kind.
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

  /** How much longer statements wait for the server in the current outage. */
  get #remainingOutageWaitMs(): number {
    if (this.#outageStartedAt === undefined || !this.waitsDuringOutages) return 0
    return this.#outageStartedAt + this.#slot.connectTimeoutMs - realClock.now()
  }

  async #attempt<T>(kind: string, timeoutMs: number, act: StatementCallback<T>): Promise<T> {
    const waitMs = this.#remainingOutageWaitMs
    if (waitMs > 0) await sleep(ioTimers, reconnectDelayMs)
    const startedAt = realClock.now()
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
    else this.#outageStartedAt ??= isDisconnected && !isUnsent ? realClock.now() : startedAt
    const isTransient = isDisconnected && this.#remainingOutageWaitMs > 0
    const error = withFailureInfo(toQueueError(isDisconnected ? cause.cause : cause), { isUnsent, isTransient })
    if (isTransient || cause instanceof StalledConnectionError) return error
    if ((isDisconnected && isUnsent) || realClock.now() - startedAt > slowFailureThresholdMs) {
      const forWaiting = markUnsent(error)
      // An error from the server, such as a lock timeout, rejects only the waiting statements of the same kind. Any
      // other error rejects all of them.
      for (const failed of isFromServer(cause) ? [kind] : this.#waitingByKind.keys()) {
        for (const { reject } of this.#waitingByKind.get(failed) ?? []) reject(forWaiting)
        this.#waitingByKind.delete(failed)
      }
    }
    return error
  }

  #enqueue(kind: string, how: 'push' | 'unshift'): Promise<void> {
    const turn = deferred()
    const queue = this.#waitingByKind.get(kind) ?? []
    queue[how](turn)
    this.#waitingByKind.set(kind, queue)
    return turn.promise
  }

  #runNext(): void {
    const [next] = this.#waitingByKind
    this.#isBusy = next !== undefined
    if (next === undefined) return
    const [kind, queue] = next
    queue.shift()?.resolve()
    this.#waitingByKind.delete(kind)
    if (queue.length > 0) this.#waitingByKind.set(kind, queue)
  }
}

function isFromServer(cause: unknown): boolean {
  return cause instanceof Error && 'severity' in cause
}
