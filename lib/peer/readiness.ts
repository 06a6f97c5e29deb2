import { deferred } from '../common/async/wait.js'
import { warnOnce } from '../common/warnings.js'

/** A promise that is settled from outside, and can be renewed. */
export class Readiness<T> {
  readonly #deferred = deferred<T>()
  readonly promise = this.#deferred.promise
  #settled = false

  get isSettled(): boolean {
    return this.#settled
  }

  resolve(value: T): void {
    this.#settled = true
    this.#deferred.resolve(value)
  }

  reject(error: unknown): void {
    this.#settled = true
    this.#deferred.reject(error)
  }

  /** Rejects without causing an unhandled rejection, for an error that was reported elsewhere. */
  rejectQuietly(error: unknown): void {
    this.promise.catch(() => undefined)
    this.reject(error)
  }

  /** Returns this object, or a new object if the promise is settled. */
  renewed(): Readiness<T> {
    return this.#settled ? new Readiness() : this
  }
}

interface Named {
  readonly name: string
}

/** Peers whose `ready()` was called before `start()`. */
const unstarted = new Set<Named>()

/**
 * Warns when the process ends while `ready()` waits for a `start()` that never came. Without timers and sockets,
 * Node.js would end silently.
 */
export function warnIfUnstarted(peer: Named): void {
  if (unstarted.size === 0) process.once('beforeExit', warnUnstarted)
  unstarted.add(peer)
}

/** The peer was started or stopped, so `ready()` settles. */
export function cancelUnstartedWarning(peer: Named): void {
  unstarted.delete(peer)
}

function warnUnstarted(): void {
  const waiting = [...unstarted]
  unstarted.clear()
  for (const { name } of waiting) {
    warnOnce(`unstarted ${name}`, `ready() of ${name} waits for start(), which was never called`, 'ERR_STOPPED')
  }
}
