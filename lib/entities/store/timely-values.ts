import { TelepathineError } from '../../common/errors.js'
import type { Clock } from '../../common/time/clock.js'
import { type EngineValues, isLeaseGroup } from '../../queue/engine.js'

/**
 * Values whose calls reject when the engine has not answered the oldest call for `ms`. Like any call that rejects, they
 * may still take effect.
 *
 * The wait behind earlier calls does not count. Otherwise a slow engine would get retries of calls that it is still
 * working on, and would never catch up.
 */
export function timelyValues(values: EngineValues, clock: Clock, ms: number): Required<EngineValues> {
  const [ofLeases, ofOthers] = [limitOf(clock, ms), limitOf(clock, ms)]
  const limit = <T>(group: string, call: Promise<T>): Promise<T> => (isLeaseGroup(group) ? ofLeases : ofOthers)(call)
  return {
    get: async (group, key) => limit(group, values.get(group, key)),
    replace: async (group, key, revision, bytes) => limit(group, values.replace(group, key, revision, bytes)),
    all: async (group) => ofOthers(values.all(group)),
    keys: async (group, after, count) => ofOthers(values.keys(group, after, count)),
    place: async () => (values.place === undefined ? '' : ofOthers(values.place())),
  }
}

function limitOf(clock: Clock, ms: number): <T>(call: Promise<T>) => Promise<T> {
  /** The unanswered calls by serial, from `oldest` up to `next`. */
  const unanswered = new Map<number, { readonly sentAt: number; readonly reject: (error: Error) => void }>()
  let [oldest, next, oldestSince] = [0, 0, 0]
  let isWatching = false

  const remove = (serial: number): void => {
    unanswered.delete(serial)
    if (serial === oldest) oldestSince = clock.now()
    while (oldest < next && !unanswered.has(oldest)) oldest++
  }
  const watch = (): void => {
    const now = clock.now()
    if (now - oldestSince >= ms) {
      for (const [serial, { sentAt, reject }] of unanswered) {
        if (now - sentAt < ms) break
        remove(serial)
        reject(new TelepathineError('ERR_QUEUE', `the queue did not respond within ${ms} ms`))
      }
      oldestSince = unanswered.get(oldest)?.sentAt ?? now
    }
    isWatching = unanswered.size > 0
    if (isWatching) clock.after(Math.ceil(oldestSince + ms - now), watch)
  }
  return (call) =>
    new Promise((resolve, reject) => {
      const [serial, sentAt] = [next++, clock.now()]
      if (serial === oldest) oldestSince = sentAt
      unanswered.set(serial, { sentAt, reject })
      if (!isWatching) watch()
      void call.then(resolve, reject).then(() => remove(serial))
    })
}
