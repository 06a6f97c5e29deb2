import { redactedError } from '../../common/arguments.js'
import { offAbort, onAbort } from '../../common/async/abort.js'
import { setLongTimeout, type Clock } from '../../common/time/clock.js'
import { TelepathineError } from '../../common/errors.js'

interface Waiter {
  readonly owner: object
  readonly isMet: () => boolean
  settle(error?: TelepathineError): void
}

/** A condition to wait for, with its timeout and abort signal. */
export interface WaitCondition {
  /** What is being waited for, as it should appear in error messages. */
  readonly description: string
  readonly isMet: () => boolean
  readonly timeoutMs: number
  readonly signal: AbortSignal | undefined
}

/** Waits for conditions that depend on the service registry. */
export class RegistryWaiters {
  readonly #clock: Clock
  readonly #waiters = new Set<Waiter>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  get size(): number {
    return this.#waiters.size
  }

  /** Resolves once the condition is met. Rejects after the timeout, or when the signal aborts. */
  wait(owner: object, { description, isMet, timeoutMs, signal }: WaitCondition): Promise<void> {
    if (signal?.aborted === true) return Promise.reject(createAbortError(signal))
    if (isMet()) return Promise.resolve()
    return new Promise((resolve, reject) => {
      const aborted = (): void => waiter.settle(createAbortError(signal))
      const onTimeout = (): void => {
        waiter.settle(redactedError('ERR_TIMEOUT', `${description} took longer than ${timeoutMs} ms`))
      }
      const cancelTimer = setLongTimeout(this.#clock, timeoutMs, onTimeout)
      const waiter: Waiter = {
        owner,
        isMet,
        settle: (error) => {
          this.#waiters.delete(waiter)
          cancelTimer()
          offAbort(signal, aborted)
          if (error === undefined) resolve()
          else reject(error)
        },
      }
      onAbort(signal, aborted)
      this.#waiters.add(waiter)
    })
  }

  /** Resolves the waiters whose conditions are now met. */
  check(): void {
    for (const waiter of this.#waiters) if (waiter.isMet()) waiter.settle()
  }

  /** Rejects the waiters that belong to `owner` with `ERR_STOPPED`, or all waiters if `owner` is undefined. */
  stop(owner: object | undefined, why: string): void {
    for (const waiter of this.#waiters) {
      if (owner === undefined || waiter.owner === owner) waiter.settle(new TelepathineError('ERR_STOPPED', why))
    }
  }
}

function createAbortError(signal: AbortSignal | undefined): TelepathineError {
  return new TelepathineError('ERR_ABORTED', 'the wait was aborted', { cause: signal?.reason })
}
