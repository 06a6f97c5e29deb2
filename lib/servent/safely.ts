import { isThenable } from '../common/arguments.js'
import { inContextCopy } from '../common/async/context.js'
import type { EventEmitter } from 'node:events'

/**
 * Calls an event's listeners. If one throws or rejects, the error is passed to `onError`, and the others are still
 * called. Returns whether there were any listeners.
 */
export function emitSafely(
  emitter: Pick<EventEmitter, 'rawListeners'>,
  event: string,
  values: readonly unknown[],
  onError: (error: unknown) => void,
): boolean {
  const listeners = emitter.rawListeners(event)
  for (const listener of listeners) callSafely(() => inContextCopy(() => listener.apply(emitter, values)), onError)
  return listeners.length > 0
}

/** Calls user code, and passes any exception or promise rejection to `onError`. */
export function callSafely(run: () => unknown, onError: (error: unknown) => void): void {
  try {
    const result = run()
    if (isThenable(result)) result.then(undefined, onError)
  } catch (error) {
    onError(error)
  }
}
