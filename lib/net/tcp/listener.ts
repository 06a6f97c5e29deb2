import type { Server } from 'node:net'
import { setImmediate as nextTurn } from 'node:timers/promises'

/**
 * An event loop iteration shorter than this is a safe moment to close the port, because a connection is unlikely to
 * have arrived during it.
 */
const shortIterationMs = 0.2
/** How long {@link closeWhenQuiet} waits for an event loop iteration that is short and accepts no connection. */
const maxQuietWaitMs = 250
/**
 * Once `maxQuietWaitMs` has elapsed, {@link closeWhenQuiet} waits up to this much longer for any event loop iteration
 * that accepts no connection, even a long one.
 */
const maxExtraWaitMs = 1_000

/**
 * Closes a listening socket right after a short event loop iteration without a new connection. Closing makes the OS
 * reset all connections in the accept queue, even if their clients have sent a request, and Node.js accepts only one
 * per iteration.
 */
export async function closeWhenQuiet(server: Server): Promise<void> {
  let accepted = 0
  server.on('connection', () => accepted++)
  const until = performance.now() + maxQuietWaitMs
  // Skip the current iteration, because it might not include a complete poll for connections.
  await nextTurn()
  while (server.listening) {
    const [before, startedAt] = [accepted, performance.now()]
    await nextTurn()
    const now = performance.now()
    if (accepted === before && (now - startedAt < shortIterationMs || now >= until)) server.close()
    else if (now >= until + maxExtraWaitMs) server.close()
  }
}
