/** The start of a watch for outcomes, in the engines that talk to a server. */
import type { OutcomeListener } from './engine.js'

/**
 * Passes an outcome that exists already to the listener of a watch. The watch must have begun before the outcome was
 * looked up: otherwise an outcome between the two would be missed.
 *
 * @param end ends the watch; called if the lookup fails
 * @returns `end`
 */
export async function startWatch(
  stopWatching: () => void,
  lookup: Promise<Uint8Array | undefined>,
  listener: OutcomeListener,
): Promise<() => void> {
  try {
    const outcome = await lookup
    if (outcome !== undefined) listener(outcome)
  } catch (error) {
    stopWatching()
    throw error
  }
  return stopWatching
}
