/**
 * Detects a cancelled wait for a synchronous standby. The commit still succeeds in that case, and only a warning shows
 * that a failover could lose it.
 */

interface ServerNoticeEmitter {
  on?(event: 'notice', listener: (notice: { readonly routine?: string | undefined }) => void): unknown
}

/**
 * For each client, the number of commits whose wait for a synchronous standby was cancelled. Each client gets one
 * permanent listener that updates its count, because a listener per statement would exceed the emitter's listener
 * limit.
 */
const cancellationCounters = new WeakMap<object, { cancelled: number }>()

/**
 * Starts watching a client for commits that stop waiting for a synchronous standby. Returns a function that throws if
 * there has been such a commit in the meantime. This works only with `pg` clients, because it relies on the server
 * warning that they emit.
 */
export function watchStandby(client: object): () => void {
  const counter = cancellationCounters.get(client) ?? trackCancelledWaits(client)
  const before = counter.cancelled
  return () => {
    if (counter.cancelled === before) return
    throw new Error('the wait for a synchronous standby was cancelled, so the commit may be lost')
  }
}

function trackCancelledWaits(client: ServerNoticeEmitter): { cancelled: number } {
  const counter = { cancelled: 0 }
  cancellationCounters.set(client, counter)
  client.on?.('notice', ({ routine }) => {
    // Match the name of the server routine that raised the warning, because its text depends on the server's language.
    if (routine === 'SyncRepWaitForLSN') counter.cancelled++
  })
  return counter
}
