/** Follows the program's own signal handlers, so that the process doesn't exit before they have finished. */
import { AsyncLocalStorage } from 'node:async_hooks'

export const stopSignals = ['SIGINT', 'SIGTERM'] as const

/**
 * Handlers have finished once each has repeated the signal, as Nest's does. Otherwise, only an empty event loop shows
 * that they have.
 */
export class OtherHandlers {
  readonly #context = new AsyncLocalStorage<true>()
  #unfinishedCount = 0
  /** The number of signals that the process has sent to itself, and that have yet to arrive. */
  #pendingRepeats = 0
  #isWatching = false

  get isBusy(): boolean {
    return this.#unfinishedCount > 0
  }

  /** Whether the running code was started by one of the handlers. */
  get isCurrent(): boolean {
    return this.#context.getStore() === true
  }

  /**
   * Must be called by a signal's first listener, while `once` listeners can still be counted. Returns whether the
   * signal is a handler's repeat.
   */
  onSignal(signal: NodeJS.Signals): boolean {
    const repeats = Math.min(this.#pendingRepeats, 1)
    this.#pendingRepeats -= repeats
    this.#unfinishedCount = Math.max(this.#unfinishedCount - repeats, countOtherListeners(signal))
    if (this.isBusy) this.#context.enterWith(true)
    if (this.isBusy && !this.#isWatching) this.#watchRepeats()
    return repeats > 0
  }

  /**
   * Node.js doesn't say who sent a signal. Neither its time nor the remaining listeners distinguish a repeat from a
   * second Ctrl-C, or from the copy that npm forwards.
   */
  #watchRepeats(): void {
    this.#isWatching = true
    const kill = process.kill.bind(process)
    process.kill = (pid, signal = 'SIGTERM') => {
      if (pid === process.pid && stopSignals.some((each) => each === signal)) this.#pendingRepeats++
      return kill(pid, signal)
    }
    process.getBuiltinModule('node:module').syncBuiltinESMExports()
  }
}

/** Excludes `signal-exit`, which many packages load, because it does nothing while there is another listener. */
function countOtherListeners(signal: NodeJS.Signals): number {
  const emitters: ({ count: number } | undefined)[] = [
    Reflect.get(globalThis, Symbol.for('signal-exit emitter')),
    Reflect.get(process, '__signal_exit_emitter__'),
  ]
  return emitters.reduce((count, emitter) => count - (emitter?.count ?? 0), process.listenerCount(signal) - 1)
}
