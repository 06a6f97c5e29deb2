import { AsyncResource } from 'node:async_hooks'
import { offAbort, onAbort } from '../../common/async/abort.js'
import { TelepathineError } from '../../common/errors.js'
import { setLongTimeout, type Clock } from '../../common/time/clock.js'
import type { HandlerContext } from '../server/handler.js'

interface QueuedCall {
  start(): void
  abort(reason: unknown): void
  fail(error: TelepathineError): void
}

/**
 * Limits the number of calls that a dispatcher has in flight to `maxPending`. Calls with the `wait` option wait for
 * capacity in a FIFO queue, which also holds at most `maxPending` calls. A queued call doesn't have a serial number
 * yet.
 *
 * This limit applies on the caller's side. The worker admits or rejects calls in `server/admission.ts`.
 */
export class PendingLimit {
  /** The number of calls in flight, which the client increments and decrements. */
  pending = 0
  readonly #clock: Clock
  readonly #maxPending: number
  readonly #queue = new Set<QueuedCall>()
  #cancelScheduledStart: (() => void) | undefined

  constructor(clock: Clock, maxPending: number) {
    this.#clock = clock
    this.#maxPending = maxPending
  }

  get waiting(): number {
    return this.#queue.size
  }

  /** Whether a call can start now, without overtaking a queued call. */
  get hasCapacity(): boolean {
    return this.pending < this.#maxPending && this.#queue.size === 0
  }

  /** @throws TelepathineError `ERR_OVERLOAD` if the maximum number of calls is already in flight */
  check(): void {
    if (this.pending >= this.#maxPending) throw this.#overloadError(`${this.pending} calls in flight`)
  }

  /**
   * Queues a call for which there is no capacity, and later calls `start` with the remainder of `timeoutMs`. Calls
   * `fail` instead if the timeout expires, the signal or the `parent` handler aborts, or the queue is full.
   */
  wait(
    timeoutMs: number,
    signal: AbortSignal | undefined,
    start: (remainingMs: number) => void,
    fail: (error: TelepathineError) => void,
    parent?: HandlerContext,
  ): void {
    if (this.#queue.size >= this.#maxPending) return fail(this.#overloadError(`${this.#queue.size} calls waiting`))
    const dueAt = this.#clock.now() + timeoutMs
    // Bind `start` to the current async context. Otherwise, it would run in the context of whichever call freed the
    // capacity, and the new call would inherit the wrong parent handler.
    const startHere = AsyncResource.bind(start)
    const leave = (): void => {
      this.#queue.delete(call)
      cancelTimer()
      parent?.nestedCalls?.delete(call)
      offAbort(signal, aborted)
    }
    const aborted = (): void => call.abort(signal?.reason)
    const call: QueuedCall = {
      abort: (cause) => call.fail(new TelepathineError('ERR_ABORTED', 'the call was aborted', { cause })),
      start: () => {
        leave()
        startHere(Math.max(1, dueAt - this.#clock.now()))
      },
      fail: (error) => {
        leave()
        fail(error)
      },
    }
    const onTimeout = (): void => {
      call.fail(new TelepathineError('ERR_TIMEOUT', `the call waited ${timeoutMs} ms for capacity`))
    }
    const cancelTimer = setLongTimeout(this.#clock, timeoutMs, onTimeout)
    if (signal?.aborted === true) return aborted()
    onAbort(signal, aborted)
    if (parent !== undefined) (parent.nestedCalls ??= new Set()).add(call)
    this.#queue.add(call)
  }

  /**
   * Called when a call has ended. Queued calls start in a later event loop iteration, because calls that fail
   * immediately would cause recursion.
   */
  onCallEnded(): void {
    if (this.#queue.size === 0) return
    this.#cancelScheduledStart ??= this.#clock.soon(() => {
      this.#cancelScheduledStart = undefined
      for (const call of this.#queue) {
        if (this.pending >= this.#maxPending) break
        call.start()
      }
    })
  }

  /** Fails all queued calls with `ERR_STOPPED`. */
  stop(why: string): void {
    this.#cancelScheduledStart?.()
    this.#cancelScheduledStart = undefined
    for (const call of this.#queue) call.fail(new TelepathineError('ERR_STOPPED', why))
  }

  #overloadError(what: string): TelepathineError {
    return new TelepathineError('ERR_OVERLOAD', `maxPending is ${this.#maxPending}, got ${what}`)
  }
}
