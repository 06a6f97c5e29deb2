import type { ChannelModel } from 'amqplib'
import { retry } from '../../common/async/retry.js'
import { refSystemTimers } from '../../common/async/timers.js'
import { sleep, raceTimeout } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { errorMessage, toError } from '../../common/thrown.js'
import { describeConnectionError, withReconnectFailure } from '../unreachable.js'
import { BrokerConnection, type OperationTimeouts } from './connection.js'

const log = createDebug('telepathine:queue')

/**
 * Timeouts for a single attempt of a broker operation, as multiples of `retryTimeoutMs`. `attemptTimeoutFactor` is the
 * default, and allows time to create queues first. `transferTimeoutFactor` is for operations that transfer a lot of
 * data.
 */
const attemptTimeoutFactor = 4
export const transferTimeoutFactor = 40
const retryDelayMs = 200
const maxRetryDelayMs = 2_000

/** Opens a connection to the broker. Aborting the signal destroys its socket. */
export type ConnectFunction = (signal: AbortSignal) => Promise<ChannelModel>

export interface BrokerClientDeps {
  readonly connect: ConnectFunction
  /** How long to keep retrying an operation, in milliseconds. */
  readonly retryTimeoutMs: number
  /** The name of the exclusive queue that serves as a lock for creating queues; see {@link QueueDeclarations}. */
  readonly creationLockQueue: string
  /** Declares the queues that every new connection needs. */
  readonly prepare: (connection: BrokerConnection) => Promise<void>
  /** Called when a lost connection has been replaced. */
  readonly onReconnect: () => void
}

/** Maintains a connection to the broker, and retries operations that fail while it is disconnected. */
export class BrokerClient {
  readonly #deps: BrokerClientDeps
  #connection: BrokerConnection | undefined
  /** Aborts the connection that is being opened. */
  #connectAbortController: AbortController | undefined
  /** Why the last attempt to replace a lost connection failed. Undefined while connected. */
  #reconnectFailure: string | undefined
  isClosed = false

  constructor(deps: BrokerClientDeps) {
    this.#deps = deps
  }

  /** When the current connection was opened, as Unix time in ms. Infinity while disconnected. */
  get connectedSince(): number {
    return this.#connection?.openedAt ?? Infinity
  }

  isCurrentConnection(connection: BrokerConnection): boolean {
    return this.#connection === connection
  }

  /** Opens a connection, and reconnects automatically whenever it is lost. */
  async connect(): Promise<void> {
    const { connect, retryTimeoutMs } = this.#deps
    // amqplib has no timeout for a broker that accepts a connection but never responds.
    const abort = (this.#connectAbortController = new AbortController())
    const abortIn = (ms: number): NodeJS.Timeout =>
      setTimeout(() => abort.abort(new Error('the broker is not responding')), ms)
    let timer = abortIn(retryTimeoutMs)
    try {
      const model = await rejectOnAbort(connect(abort.signal), abort.signal)
      clearTimeout(timer)
      timer = abortIn(attemptTimeoutFactor * retryTimeoutMs)
      this.#connection = await rejectOnAbort(this.#setUpConnection(model, abort), abort.signal)
    } catch (error) {
      abort.abort()
      throw error
    } finally {
      clearTimeout(timer)
      this.#connectAbortController = undefined
    }
  }

  /**
   * Runs an operation, and retries it while the broker is unavailable.
   *
   * @param operation receives the number of earlier attempts, which might have taken effect
   * @param factor the timeout for each attempt, as a multiple of `retryTimeoutMs`
   * @throws Rejects with a `TelepathineError` with code `ERR_QUEUE`.
   */
  withRetry<T>(
    operation: (connection: BrokerConnection, tries: number) => Promise<T>,
    factor = attemptTimeoutFactor,
  ): Promise<T> {
    const { retryTimeoutMs } = this.#deps
    const limits: OperationTimeouts = { blockedCheckMs: retryTimeoutMs, totalMs: factor * retryTimeoutMs }
    const deadline = Date.now() + retryTimeoutMs
    let tries = 0
    const run = (): Promise<T> => {
      const connection = this.#connection
      if (connection === undefined) throw new Error('not connected')
      return connection.run(() => operation(connection, tries++), limits)
    }
    return retry(run, {
      timers: refSystemTimers,
      delayMs: retryDelayMs,
      maxDelayMs: maxRetryDelayMs,
      onError: (cause) => {
        if (cause instanceof TelepathineError) throw cause
        if (this.isClosed || Date.now() > deadline) {
          const message = withReconnectFailure(`RabbitMQ: ${errorMessage(cause)}`, this.#reconnectFailure)
          throw new TelepathineError('ERR_QUEUE', message, { cause })
        }
        log('%s', errorMessage(cause))
      },
    })
  }

  /** Closes the connection, which makes the broker requeue all jobs that this process holds. */
  async close(): Promise<void> {
    this.isClosed = true
    this.#connectAbortController?.abort(new Error('the queue was closed'))
    await this.#connection?.close()
  }

  async #setUpConnection(model: ChannelModel, abort: AbortController): Promise<BrokerConnection> {
    model.on('error', (error: Error) => log('%s', error.message))
    const connection = await BrokerConnection.create(model, this.#deps.creationLockQueue, abort)
    model.on('close', () => {
      connection.markLost()
      if (this.#connection === connection && !this.isClosed) void this.#reconnect()
    })
    await this.#declareInitialQueues(connection)
    if (connection.isLost) throw new Error('the connection was lost')
    return connection
  }

  /** Retries the initial declarations, because a broker that has just started might not have all its queues yet. */
  async #declareInitialQueues(connection: BrokerConnection): Promise<void> {
    const deadline = Date.now() + this.#deps.retryTimeoutMs
    await retry(() => this.#deps.prepare(connection), {
      timers: refSystemTimers,
      delayMs: retryDelayMs,
      onError: (error) => {
        if (connection.isLost || this.isClosed || Date.now() > deadline) throw error
        log('%s', errorMessage(error))
      },
    })
  }

  async #reconnect(): Promise<void> {
    this.#connection = undefined
    await sleep(refSystemTimers, retryDelayMs)
    const connect = async (): Promise<void> => {
      if (!this.isClosed) await this.connect()
    }
    const onError = (error: unknown): void => {
      this.#reconnectFailure = this.isClosed ? undefined : describeConnectionError(error)
      log('%s', errorMessage(error))
    }
    await retry(connect, { timers: refSystemTimers, delayMs: retryDelayMs, onError })
    this.#reconnectFailure = undefined
    this.#deps.onReconnect()
  }
}

/**
 * Waits for a promise, but rejects early if the signal is aborted. This is needed because amqplib leaves some promises
 * pending when a connection closes.
 */
async function rejectOnAbort<T extends object>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  const result = await raceTimeout(refSystemTimers, Infinity, promise, signal)
  if (result === undefined) throw toError(signal.reason)
  return result
}
