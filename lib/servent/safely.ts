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
  failed: (error: unknown) => void,
): boolean {
  const listeners = emitter.rawListeners(event)
  for (const listener of listeners) attempt(() => listener.apply(emitter, values), failed)
  return listeners.length > 0
}

/** Calls user code, and passes its exception or rejected promise to `failed`. */
export function attempt(run: () => unknown, failed: (error: unknown) => void): void {
  try {
    const result = run()
    if (isThenable(result)) result.then(undefined, failed)
  } catch (error) {
    failed(error)
  }
}
