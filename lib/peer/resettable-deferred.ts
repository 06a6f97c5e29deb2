import { deferred } from '../common/async/wait.js'
import { warnOnce } from '../common/warnings.js'

/** A promise that is settled from outside, and can be renewed. */
export class ResettableDeferred<T> {
  readonly #deferred = deferred<T>()
  #settled = false
  #wasRequested = false

  /** Returns the promise for the caller of a public method. */
  request(): Promise<T> {
    this.#wasRequested = true
    return this.#deferred.promise
  }

  get wasRequested(): boolean {
    return this.#wasRequested
  }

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
    this.markHandled()
    this.reject(error)
  }

  /** Prevents an unhandled rejection. */
  markHandled(): void {
    this.#deferred.promise.catch(() => undefined)
  }

  /** Returns this object, or a new object if the promise is settled. */
  resetIfSettled(): ResettableDeferred<T> {
    return this.#settled ? new ResettableDeferred() : this
  }
}

interface Named {
  readonly name: string
}

/** Peers that were not started, with the methods that may wait for that. */
const unstartedPeers = new Map<Named, Map<string, () => boolean>>()

/**
 * Warns when the process ends while a method waits for a `start()` that never came. Without timers and sockets,
 * Node.js would end silently.
 */
export function warnIfUnstarted(peer: Named, method: string, isWaiting: () => boolean): void {
  if (unstartedPeers.size === 0) process.once('beforeExit', printUnstartedWarnings)
  const waits = unstartedPeers.get(peer) ?? new Map<string, () => boolean>()
  unstartedPeers.set(peer, waits.set(method, isWaiting))
}

/** The peer was started or stopped, so its waits can end. */
export function cancelUnstartedWarning(peer: Named): void {
  if (unstartedPeers.delete(peer) && unstartedPeers.size === 0) process.off('beforeExit', printUnstartedWarnings)
}

function printUnstartedWarnings(): void {
  const waiting = [...unstartedPeers]
  unstartedPeers.clear()
  for (const [{ name }, waits] of waiting) {
    const [method] = [...waits].find(([, isWaiting]) => isWaiting()) ?? []
    if (method === undefined) continue
    warnOnce(`unstarted ${name}`, `${method} of ${name} is waiting for start(), which was never called`, 'ERR_STOPPED')
  }
}
