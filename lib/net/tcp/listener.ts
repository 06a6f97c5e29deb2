import type { Server } from 'node:net'
import { setImmediate as nextTurn } from 'node:timers/promises'

/** A turn of the event loop that is this short leaves a connection little time to arrive unnoticed. */
const shortIterationMs = 0.2
/** The longest wait for such a turn. */
const maxQuietWaitMs = 250
/** After that, the longest wait for a turn of any length without a connection. */
const maxBusyWaitMs = 1_000

/**
 * Closes a listening socket right after a short turn without a new connection. The system resets the connections in its
 * accept queue, although their clients may have sent a request, and Node.js takes only one from there in each turn.
 */
export async function closeWhenQuiet(server: Server): Promise<void> {
  let accepted = 0
  server.on('connection', () => accepted++)
  const until = performance.now() + maxQuietWaitMs
  // Only the turns after this one include a whole poll for connections.
  await nextTurn()
  while (server.listening) {
    const [before, startedAt] = [accepted, performance.now()]
    await nextTurn()
    const now = performance.now()
    if (accepted === before && (now - startedAt < shortIterationMs || now >= until)) server.close()
    else if (now >= until + maxBusyWaitMs) server.close()
  }
}
