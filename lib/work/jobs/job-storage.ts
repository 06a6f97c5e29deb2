import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import type { PeerPort } from '../../peer/port.js'
import type { Engine } from '../../queue/engine.js'
import { isEngineFailure } from '../../queue/failures.js'
import { toOwnedBytes } from '../../common/codec/values.js'
import { CallError } from '../errors.js'
import { decodeOutcome, decodeStoredValue, maxInlineBytes, jobError, type StoredValue } from './job.js'
import { newToken } from './token.js'
import { encodePayload, getPayloadFormat } from '../wire/payload.js'
import { retry, type RetryPolicy } from '../../common/async/retry.js'
import type { Timers } from '../../common/async/timers.js'
import { sleep } from '../../common/async/wait.js'

const log = createDebug('telepathine:work')

/** The delay before retrying a failed operation starts at `initialRetryDelayMs` and doubles up to `maxRetryDelayMs`. */
const initialRetryDelayMs = 50
const maxRetryDelayMs = 5_000

/**
 * Stores job inputs and results in a queue engine, using blobs for large values, and retries operations that must
 * succeed.
 */
export class JobStorage {
  readonly engine: Engine
  readonly #port: PeerPort
  readonly #maxPayloadBytes: number
  readonly #retryPolicy: RetryPolicy
  /** Callbacks that end the pending delays early. */
  readonly #wakeCallbacks = new Set<() => void>()
  /** Timers that {@link interruptDelays} fires early. */
  readonly #interruptibleTimers: Timers = {
    after: (ms, run) => {
      const cancelTimer = this.#port.clock.after(ms, run)
      this.#wakeCallbacks.add(run)
      return () => {
        cancelTimer()
        this.#wakeCallbacks.delete(run)
      }
    },
  }
  #isEnded = false

  /** @param failed called for each engine failure that causes a retry */
  constructor(engine: Engine, port: PeerPort, maxPayloadBytes: number, failed?: (error: Error) => void) {
    this.engine = engine
    this.#port = port
    this.#maxPayloadBytes = maxPayloadBytes
    this.#retryPolicy = {
      timers: this.#interruptibleTimers,
      delayMs: initialRetryDelayMs,
      maxDelayMs: maxRetryDelayMs,
      onError: (error) => {
        if (this.#isEnded || !isEngineFailure(error)) throw error
        log('queue: %s', error.message)
        failed?.(error)
      },
    }
  }

  get isEnded(): boolean {
    return this.#isEnded
  }

  /** Stops all retries, so that any operation that is being retried fails. */
  end(): void {
    this.#isEnded = true
    this.interruptDelays()
  }

  /** Runs an operation, and retries it for as long as it fails with an engine error. */
  withRetry<T>(operation: () => Promise<T>): Promise<T> {
    return retry(operation, this.#retryPolicy)
  }

  delay(ms: number): Promise<void> {
    return sleep(this.#interruptibleTimers, ms)
  }

  /** Ends all pending delays early, so that the waiting operations notice a change immediately. */
  interruptDelays(): void {
    for (const end of this.#wakeCallbacks) end()
  }

  /**
   * Encodes an input or result inline, whatever its size.
   *
   * @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE`
   */
  encode(value: unknown): StoredValue {
    const format = getPayloadFormat(value)
    return { format, bytes: toOwnedBytes(encodePayload(value, format, this.#maxPayloadBytes)), blob: undefined }
  }

  /**
   * Prepares an encoded input or result for a job record. Returns a promise only if the value is large enough to be
   * stored as a blob.
   *
   * @param role for a `result`, storing the blob is retried until it succeeds, and the blob expires with the outcome
   */
  storeValue(encoded: StoredValue, role: 'input' | 'result'): StoredValue | Promise<StoredValue> {
    return encoded.bytes.length > maxInlineBytes ? this.#putBlob(encoded, role === 'result') : encoded
  }

  async #putBlob({ format, bytes }: StoredValue, isResult: boolean): Promise<StoredValue> {
    const blob = newToken(this.#port.clock.wall(), this.engine.random)
    const put = (): Promise<void> => this.engine.putBlob(blob, bytes, isResult)
    await (isResult ? this.withRetry(put) : put())
    return { format, bytes: new Uint8Array(0), blob }
  }

  /** Prepares an input like {@link JobStorage.storeValue}, but leaves it to the caller to store the blob. */
  prepareInput(input: StoredValue): { readonly input: StoredValue; readonly blob?: { id: string; bytes: Uint8Array } } {
    const { format, bytes } = input
    if (bytes.length <= maxInlineBytes) return { input }
    const id = newToken(this.#port.clock.wall(), this.engine.random)
    return { input: { format, bytes: new Uint8Array(0), blob: id }, blob: { id, bytes } }
  }

  /** Deletes a value's blob, if it has one, after the record that refers to it has been removed. */
  dropBlob({ blob }: StoredValue): void {
    if (blob === undefined) return
    this.withRetry(() => this.engine.dropBlob(blob)).catch((error: unknown) => log('%O', error))
  }

  /**
   * Reads a value's blob, or resolves to undefined if the value is stored inline.
   *
   * @throws TelepathineError `ERR_VALUE` if the blob no longer exists
   */
  async blob({ blob }: StoredValue): Promise<Uint8Array | undefined> {
    if (blob === undefined) return undefined
    const bytes = await this.engine.blob(blob)
    if (bytes === undefined) throw new TelepathineError('ERR_VALUE', `the job's blob ${blob} is missing`)
    return bytes
  }

  async readValue(stored: StoredValue): Promise<unknown> {
    return decodeStoredValue(stored, await this.blob(stored))
  }

  /** Resolves to the result in a stored outcome, or rejects with its error. */
  async result(stored: Uint8Array, token: string): Promise<unknown> {
    const outcome = decodeOutcome(stored)
    if (outcome === undefined)
      throw new CallError('ERR_VALUE', `the outcome of job ${token} cannot be read`, { maybeExecuted: true })
    if (!outcome.isDone) throw jobError(outcome)
    const { result } = outcome
    return decodeStoredValue(result, result.blob === undefined ? undefined : await this.blob(result))
  }
}
