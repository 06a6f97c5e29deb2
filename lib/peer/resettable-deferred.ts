import { deferred } from '../common/async/wait.js'
import { warnOnce } from '../common/warnings.js'

/** A deferred promise that can be replaced with a fresh one after it has settled. */
export class ResettableDeferred<T> {
  readonly #deferred = deferred<T>()
  #isSettled = false
  #wasRequested = false

  /** Returns the promise, and records that the application has requested it. */
  request(): Promise<T> {
    this.#wasRequested = true
    return this.#deferred.promise
  }

  get wasRequested(): boolean {
    return this.#wasRequested
  }

  get isSettled(): boolean {
    return this.#isSettled
  }

  resolve(value: T): void {
    this.#isSettled = true
    this.#deferred.resolve(value)
  }

  reject(error: unknown): void {
    this.#isSettled = true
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

  /** Returns this deferred if it is still pending, or a new one if it has settled. */
  resetIfSettled(): ResettableDeferred<T> {
    return this.#isSettled ? new ResettableDeferred() : this
  }
}

interface NamedPeer {
  readonly name: string
}

/** Peers that haven't been started, with the methods that might be waiting for them to start. */
const unstartedPeers = new Map<NamedPeer, Map<string, () => boolean>>()

/**
 * Prints a warning if the process exits while a method is waiting for a `start()` that was never called. With no timers
 * or sockets open, Node.js would otherwise exit silently.
 */
export function warnIfUnstarted(peer: NamedPeer, method: string, isWaiting: () => boolean): void {
  if (unstartedPeers.size === 0) process.once('beforeExit', printUnstartedWarnings)
  const waits = unstartedPeers.get(peer) ?? new Map<string, () => boolean>()
  unstartedPeers.set(peer, waits.set(method, isWaiting))
}

/** Cancels the warning that {@link warnIfUnstarted} scheduled. Called when the peer is started or stopped. */
export function cancelUnstartedWarning(peer: NamedPeer): void {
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
