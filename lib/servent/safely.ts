import { isThenable } from '../common/arguments.js'
import type { EventEmitter } from 'node:events'

/**
 * Calls the listeners of an event. An exception or rejected promise of one listener is passed to `failed`, and the
 * others are still called. Returns whether there are any listeners.
 */
export function emitSafely(
  emitter: Pick<EventEmitter, 'rawListeners'>,
  event: string,
  values: readonly unknown[],
  onError: (error: unknown) => void,
): boolean {
  const listeners = emitter.rawListeners(event)
  for (const listener of listeners) callSafely(() => listener.apply(emitter, values), onError)
  return listeners.length > 0
}

/** Calls user code, and passes its exception or rejected promise to `failed`. */
export function callSafely(run: () => unknown, onError: (error: unknown) => void): void {
  try {
    const result = run()
    if (isThenable(result)) result.then(undefined, onError)
  } catch (error) {
    onError(error)
  }
}
