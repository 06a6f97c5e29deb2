import { AsyncResource } from 'node:async_hooks'
import { offAbort, onAbort } from '../../common/async/abort.js'
import { TelepathineError } from '../../common/errors.js'
import { setLongTimeout, type Clock } from '../../common/time/clock.js'
import type { Problems } from '../../peer/health/problems.js'
import type { HandlerContext } from '../server/handler.js'

interface QueuedCall {
  start(): void
  abort(reason: unknown): void
  fail(error: TelepathineError): void
}

/**
 * Limits the calls that a dispatcher has under way. Calls with the `wait` option queue for room, first come, first
 * served; the queue has as many places as there may be calls under way. A queued call has no serial and no encoded
 * input yet.
 *
 * This limit is the caller's. The worker admits or refuses a call in `server/admission.ts`.
 */
export class PendingLimit {
  /** Calls under way. The client counts them up and down. */
  pending = 0
  readonly #clock: Clock
  readonly #maxPending: number
  readonly #problems: Problems | undefined
  readonly #queue = new Set<QueuedCall>()
  #cancelStart: (() => void) | undefined

  constructor(clock: Clock, maxPending: number, problems?: Problems) {
    this.#problems = problems
    this.#clock = clock
    this.#maxPending = maxPending
  }

  get waiting(): number {
    return this.#queue.size
  }

  /** @throws TelepathineError `ERR_OVERLOAD` when there is no room for another call */
  check(): void {
    if (this.pending >= this.#maxPending) throw this.#reportOverload(`${this.pending} calls in flight`)
  }

  /**
   * Calls `start` once there is room, with the rest of `timeoutMs`. Calls `fail` when the time is over, the signal
   * or the `parent` aborts, or the queue is full.
   */
  wait(
    timeoutMs: number,
    signal: AbortSignal | undefined,
    start: (remainingMs: number) => void,
    fail: (error: TelepathineError) => void,
    parent?: HandlerContext,
  ): void {
    if (this.pending < this.#maxPending && this.#queue.size === 0) return start(timeoutMs)
    if (this.#queue.size >= this.#maxPending) return fail(this.#reportOverload(`${this.#queue.size} calls waiting`))
    const dueAt = this.#clock.now() + timeoutMs
    // Binds the current async context, or the call would be nested in the handler whose call makes room.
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
   * Called when a call has ended. Queued calls start in a later turn, because calls that fail at once would recurse.
   */
  callEnded(): void {
    if (this.#queue.size === 0) return
    this.#cancelStart ??= this.#clock.soon(() => {
      this.#cancelStart = undefined
      for (const call of this.#queue) {
        if (this.pending >= this.#maxPending) break
        call.start()
      }
    })
  }

  /** Fails all queued calls with `ERR_STOPPED`. */
  stop(why: string): void {
    this.#cancelStart?.()
    this.#cancelStart = undefined
    for (const call of this.#queue) call.fail(new TelepathineError('ERR_STOPPED', why))
  }

  #reportOverload(what: string): TelepathineError {
    this.#problems?.report({
      kind: 'limit',
      subject: 'maxPending',
      cause: `the maxPending limit is reached, so calls fail with ERR_OVERLOAD: ${what}`,
      remedy: 'call with wait: true, add workers, or raise maxPending',
    })
    return new TelepathineError('ERR_OVERLOAD', `maxPending is ${this.#maxPending}, got ${what}`)
  }
}
