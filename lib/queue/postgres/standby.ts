/**
 * Detects a cancelled wait for a synchronous standby. The commit still succeeds in that case, and only a warning shows
 * that a failover could lose it.
 */

interface NoticeSource {
  on?(event: 'notice', listener: (notice: { readonly routine?: string | undefined }) => void): unknown
}

/**
 * Counts the cancelled waits of each client with one permanent listener. A listener per statement would exceed the
 * emitter's listener limit.
 */
const cancellationCounters = new WeakMap<object, { cancelled: number }>()

/**
 * Returns a function that throws if one of this client's waits for a standby has been cancelled since this call. It
 * only works with `pg` clients, which emit the warning.
 */
export function watchStandby(client: object): () => void {
  const counter = cancellationCounters.get(client) ?? listen(client)
  const before = counter.cancelled
  return () => {
    if (counter.cancelled === before) return
    throw new Error('the wait for a synchronous standby was cancelled, so the commit may be lost')
  }
}

function listen(client: NoticeSource): { cancelled: number } {
  const counter = { cancelled: 0 }
  cancellationCounters.set(client, counter)
  client.on?.('notice', ({ routine }) => {
    // Matches the routine, because the text of the warning depends on the server's language.
    if (routine === 'SyncRepWaitForLSN') counter.cancelled++
  })
  return counter
}
