import { TelepathineError } from '../../common/errors.js'
import type { Clock } from '../../common/time/clock.js'
import { type EngineValues, isLeaseGroup } from '../../queue/engine.js'

/**
 * Adds a timeout to an engine's key-value storage. If the oldest pending call gets no response within `ms`, all calls
 * that were sent at least `ms` ago are rejected. Like any rejected call, they can still take effect.
 *
 * The timeout starts when a call becomes the oldest one, not when it is sent. Otherwise, a slow engine would receive
 * retries of calls that it is still working on, and would never catch up.
 */
export function withTimeout(values: EngineValues, clock: Clock, ms: number): EngineValues {
  const [guardLease, guardOther] = [createTimeoutGuard(clock, ms), createTimeoutGuard(clock, ms)]
  const guard = <T>(group: string, call: Promise<T>): Promise<T> =>
    (isLeaseGroup(group) ? guardLease : guardOther)(call)
  return {
    get: async (group, key) => guard(group, values.get(group, key)),
    replace: async (group, key, revision, bytes) => guard(group, values.replace(group, key, revision, bytes)),
    all: async (group) => guardOther(values.all(group)),
    keys: async (group, after, count) => guardOther(values.keys(group, after, count)),
    place: async () => (values.place === undefined ? '' : guardOther(values.place())),
  }
}

function createTimeoutGuard(clock: Clock, ms: number): <T>(call: Promise<T>) => Promise<T> {
  /** The pending calls by serial number. The numbers range from `oldest` up to, but not including, `next`. */
  const pending = new Map<number, { readonly sentAt: number; readonly reject: (error: Error) => void }>()
  let [oldest, next, oldestSince] = [0, 0, 0]
  let isTimerSet = false

  const remove = (serial: number): void => {
    pending.delete(serial)
    if (serial === oldest) oldestSince = clock.now()
    while (oldest < next && !pending.has(oldest)) oldest++
  }
  const checkTimeouts = (): void => {
    const now = clock.now()
    if (now - oldestSince >= ms) {
      for (const [serial, { sentAt, reject }] of pending) {
        if (now - sentAt < ms) break
        remove(serial)
        reject(new TelepathineError('ERR_QUEUE', `the queue did not respond within ${ms} ms`))
      }
      oldestSince = pending.get(oldest)?.sentAt ?? now
    }
    isTimerSet = pending.size > 0
    if (isTimerSet) clock.after(Math.ceil(oldestSince + ms - now), checkTimeouts)
  }
  return (call) =>
    new Promise((resolve, reject) => {
      const [serial, sentAt] = [next++, clock.now()]
      if (serial === oldest) oldestSince = sentAt
      pending.set(serial, { sentAt, reject })
      if (!isTimerSet) checkTimeouts()
      void call.then(resolve, reject).then(() => remove(serial))
    })
}
