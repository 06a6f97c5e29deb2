/**
 * Detects a cancelled wait for a synchronous standby. The commit still succeeds in that case, and only a warning shows
 * that a failover could lose it.
 */

interface ServerNoticeEmitter {
  on?(event: 'notice', listener: (notice: { readonly routine?: string | undefined }) => void): unknown
}

/**
 * For each client, the number of its commits whose wait for a synchronous standby was cancelled. One permanent listener
 * per client updates it, because a listener per statement would exceed the emitter's listener limit.
 */
const cancellationCounters = new WeakMap<object, { cancelled: number }>()

/**
 * Returns a function that throws if, since this call, one of the client's commits stopped waiting for a synchronous
 * standby. It only works with `pg` clients, which emit the server's warning about that.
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
