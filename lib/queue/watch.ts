/** A helper for starting an outcome watch, shared by the engines that talk to a server. */
import type { OutcomeListener } from './engine.js'

/**
 * Looks up a job's existing outcome, if any, and passes it to a watch's listener. The watch must have started before
 * the lookup, or an outcome stored between the two would be missed.
 *
 * @param stopWatching stops the watch. It is called if the lookup fails.
 * @returns `stopWatching`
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
