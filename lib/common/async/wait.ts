/** Helpers that wait for a delay or a promise. They accept any duration, and never leak a timer or listener. */
import { offAbort, onAbort } from './abort.js'
import { setLongTimeout } from '../time/clock.js'
import type { Timers } from './timers.js'

/** Resolves after `ms`, or as soon as the signal aborts. Never rejects. */
export function sleep(timers: Timers, ms: number, signal?: AbortSignal): Promise<void> {
  return raceTimeout(timers, ms, new Promise<never>(() => undefined), signal)
}

/** Settles like the promise, but resolves to undefined if `ms` elapses or the signal is aborted first. */
export function raceTimeout<T>(
  timers: Timers,
  ms: number,
  promise: Promise<T>,
  signal?: AbortSignal,
): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const end = (): void => {
      cancelTimer()
      offAbort(signal, giveUp)
    }
    const giveUp = (): void => {
      end()
      resolve(undefined)
    }
    const cancelTimer = setLongTimeout(timers, ms, giveUp)
    void promise.then(resolve, reject)
    void promise.then(end, end)
    if (signal?.aborted === true) giveUp()
    else onAbort(signal, giveUp)
  })
}

/** Resolves when all promises have settled, or after `ms` at the latest. */
export async function settledWithin(timers: Timers, ms: number, steps: readonly Promise<unknown>[]): Promise<void> {
  await raceTimeout(timers, ms, Promise.allSettled(steps))
}

/** Returns a copy of `promise` that calls `notify` when it is awaited. `await` calls `then` only on a subclass. */
export function notifyWhenAwaited(promise: Promise<void>, notify: () => void): Promise<void> {
  return class extends Promise<void> {
    // oxlint-disable-next-line unicorn/no-thenable
    override then<A, B>(
      ...callbacks: [(() => A | PromiseLike<A>)?, ((error: unknown) => B | PromiseLike<B>)?]
    ): Promise<A | B> {
      if (callbacks[0] !== undefined) notify()
      return super.then(...callbacks)
    }
  }.resolve(promise)
}

/** A promise with the functions that settle it. */
export interface Deferred<T> {
  readonly promise: Promise<T>
  readonly resolve: (value: T) => void
  readonly reject: (error: unknown) => void
}

/**
 * Creates a promise along with its `resolve` and `reject` functions, like `Promise.withResolvers`, which Node.js 20
 * lacks.
 */
export function deferred<T = void>(): Deferred<T> {
  let resolve: Deferred<T>['resolve'] = () => undefined
  let reject: Deferred<T>['reject'] = () => undefined
  const promise = new Promise<T>((onResolve, onReject) => {
    resolve = onResolve
    reject = onReject
  })
  return { promise, resolve, reject }
}
