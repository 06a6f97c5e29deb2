import { TelepathineError } from '../../common/errors.js'
import type { Timers } from '../../common/async/timers.js'
import type { EngineValues } from '../../queue/engine.js'

/** Values whose calls reject after `ms` without an answer. Like any call that rejects, they may still take effect. */
export function timelyValues(values: EngineValues, timers: Timers, ms: number): EngineValues {
  const limited = <T>(call: Promise<T>): Promise<T> =>
    new Promise((resolve, reject) => {
      const cancel = timers.after(ms, () => {
        reject(new TelepathineError('ERR_QUEUE', `the queue did not answer within ${ms} ms`))
      })
      call.then(resolve, reject).then(cancel, cancel)
    })
  return {
    get: async (group, key) => limited(values.get(group, key)),
    replace: async (group, key, revision, bytes) => limited(values.replace(group, key, revision, bytes)),
    all: async (group) => limited(values.all(group)),
  }
}
