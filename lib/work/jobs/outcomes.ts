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

/** How long a wait lasts before it checks that its job exists. Most jobs finish sooner, which saves the lookup. */
const firstExistenceCheckMs = 1_000
/**
 * The check is repeated, because a server can lose a job, and an outcome can expire while the server is unreachable.
 */
const existenceCheckIntervalMs = 60_000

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
    let isFound = false
    const cancelCheck = this.#watchExistence(token, () => isFound || reject(unknownJobError(token)))
    const found = (stored: Uint8Array): void => {
      isFound = true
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
      cancelCheck()
      offAbort(signal, abortWait)
    }
  }

  /** Calls `onUnknown` if the queue has no record of a job. Returns a function that stops checking. */
  #watchExistence(token: string, onUnknown: () => void): () => void {
    const { control } = this.#store.engine
    if (control === undefined) return () => undefined
    const check = (): void => {
      cancel = this.#clock.after(existenceCheckIntervalMs, check)
      // If the lookup fails, keep waiting. Queue failures are reported elsewhere.
      control.has(token).then(
        (isKnown) => isKnown || onUnknown(),
        () => undefined,
      )
    }
    let cancel = this.#clock.after(firstExistenceCheckMs, check)
    return () => cancel()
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

function unknownJobError(token: string): TelepathineError {
  const causes = 'it was never committed to this queue, or its outcome has expired'
  const remedy = "call outcome() after the commit, and raise the queue's keep option to read outcomes later"
  return new TelepathineError('ERR_KEY', `the job ${token} is unknown, because ${causes}: ${remedy}`)
}

/**
 * Rethrows an error that occurred while waiting for an outcome, with `maybeExecuted` set because the job may have run
 * anyway.
 */
function maybeExecuted(error: unknown): never {
  if (!(error instanceof TelepathineError)) throw error
  throw new CallError(error.code, error.message, { maybeExecuted: true, cause: error.cause })
}
