/** Keeps `queue.close()` from taking a queue away from running work. */
import { deferred } from '../../common/async/wait.js'
import { awaited, hasFakeTimers } from '../../common/time/clock.js'
import type { PeerPort } from '../../peer/port.js'
import { defaultGraceMs } from '../../peer/shutdown/hooks.js'
import type { LayerShutdown } from '../../peer/shutdown/layer-shutdown.js'

/**
 * Waits for the shutdowns that are in progress on a peer, and then stops the layers that are still using its queue.
 *
 * @param groups the layers to stop, one group after another
 * @returns the results of their `stop()` calls
 */
export async function stopQueueUsers(
  port: PeerPort,
  groups: readonly Iterable<LayerShutdown>[],
): Promise<PromiseSettledResult<void>[]> {
  const { clock, shutdown } = port
  // Yield first, because `Promise.all([queue.close(), peer.stop()])` starts the shutdown after this call.
  await Promise.resolve()
  if (shutdown.layerStops.size > 0) await Promise.allSettled(shutdown.layerStops.values())
  if (port.isRunning && shutdown.phase !== 'none') {
    // Don't wait for the promise of `stop()`, because a subclass may close the queue inside that method.
    const { promise, resolve } = deferred()
    await awaited(clock, promise.finally(port.observe({ stopping: () => resolve() })))
  }
  // The time limit might never expire under fake timers.
  const graceMs = hasFakeTimers(clock) ? 0 : defaultGraceMs
  const results = []
  for (const group of groups) {
    if (port.isRunning)
      results.push(...(await Promise.allSettled([...group].map((each) => each.stop(undefined, graceMs)))))
  }
  return results
}
