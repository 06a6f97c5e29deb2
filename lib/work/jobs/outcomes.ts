import { offAbort, onAbort } from '../../common/async/abort.js'
import { CallError } from '../errors.js'
import type { Cancellations } from './cancellations.js'
import { setLongTimeout, type Clock } from '../../common/time/clock.js'
import type { JobStorage } from './job-storage.js'
import type { OutcomeOptions, Settled } from '../types.js'
import { TelepathineError } from '../../common/errors.js'
import { checkToken, parseOutcomeOptions } from '../options.js'
import { withFailureInfo } from '../../queue/failures.js'
import { deferred } from '../../common/async/wait.js'

/** Reads job outcomes, and waits for jobs to finish. */
export class JobOutcomes {
  readonly #clock: Clock
  readonly #store: JobStorage
  readonly #cancellations: Cancellations
  /**
   * The pending {@link JobOutcomes.wait} calls. Maps each call's `reject` function to the `owner` that was passed to
   * it.
   */
  readonly #pendingWaits = new Map<(why: Error) => void, object>()

  constructor(clock: Clock, store: JobStorage, cancellations: Cancellations) {
    this.#clock = clock
    this.#store = store
    this.#cancellations = cancellations
  }

  /** Waits for a job's outcome. Pass the same `owner` to {@link JobOutcomes.stop} to end the wait early. */
  async wait(givenToken: string, options: OutcomeOptions, owner: object): Promise<unknown> {
    const token = checkToken(givenToken)
    const { timeoutMs, signal } = parseOutcomeOptions(options)
    const { engine } = this.#store
    const { promise, resolve, reject } = deferred<Uint8Array>()
    let isOver = false
    const found = (stored: Uint8Array): void => {
      const ended = this.#cancellations.waitForHandlerExit(token, stored, () => isOver)
      if (ended === undefined) resolve(stored)
      else
        ended.then(
          () => resolve(stored),
          () => resolve(stored),
        )
    }
    let fail = reject
    const abortWait = (): void => fail(new CallError('ERR_ABORTED', 'the wait was aborted', { cause: signal?.reason }))
    if (signal?.aborted === true) abortWait()
    onAbort(signal, abortWait)
    const cancelTimer = setLongTimeout(this.#clock, timeoutMs, () => {
      reject(
        new CallError(
          'ERR_TIMEOUT',
          `timed out after ${timeoutMs} ms waiting for job ${token}; the job was not canceled`,
        ),
      )
    })
    const onNotified = (known?: Uint8Array): void => {
      if (known === undefined) engine.outcome(token).then((stored) => stored && found(stored), reject)
      else found(known)
    }
    let unwatch = (): void => undefined
    this.#pendingWaits.set(reject, owner)
    try {
      const watching = engine.watch(token, onNotified)
      // This method may finish before the engine has set up the watch, so remove the watch once it exists.
      unwatch = () =>
        void watching.then(
          (end) => end(),
          () => undefined,
        )
      watching.catch(reject)
      const stored = await promise.catch(maybeExecuted)
      // The job finished in time, so the timeout no longer applies. Only the signal can interrupt reading a large
      // result.
      return await new Promise((resolveResult, rejectResult) => {
        fail = rejectResult
        this.#store
          .result(stored, token)
          .then(resolveResult, (error) => rejectResult(withFailureInfo(error, { isUnsent: false })))
      })
    } finally {
      isOver = true
      this.#pendingWaits.delete(reject)
      unwatch()
      cancelTimer()
      offAbort(signal, abortWait)
    }
  }

  /** Rejects the waits that belong to `owner`, or all waits if `owner` is undefined. */
  stop(owner: object | undefined, why: TelepathineError): void {
    for (const [reject, each] of this.#pendingWaits) if (owner === undefined || each === owner) reject(why)
  }

  async peek(givenToken: string): Promise<Settled | undefined> {
    const token = checkToken(givenToken)
    const stored = await this.#store.engine.outcome(token)
    if (stored === undefined) return undefined
    return this.#store.result(stored, token).then(
      (value) => ({ value }),
      (error: Error) => ({ error }),
    )
  }
}

/**
 * Rethrows an error that occurred while waiting for an outcome, with `maybeExecuted` set because the job may have run
 * anyway.
 */
function maybeExecuted(error: unknown): never {
  if (!(error instanceof TelepathineError)) throw error
  throw new CallError(error.code, error.message, { maybeExecuted: true, cause: error.cause })
}
