/** A commit succeeds although its wait for a standby is cancelled. Only a warning shows that a failover can lose it. */

interface NoticeSource {
  on?(event: 'notice', listener: (notice: { readonly routine?: string | undefined }) => void): unknown
}

/** Each client gets one lasting listener. A listener for each statement would exceed the emitter's listener limit. */
const cancellationCounters = new WeakMap<object, { cancelled: number }>()

/**
 * Returns a function that throws if a wait of this client was cancelled since this call. It sees only the warnings of a
 * client of `pg`.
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
