import { refuse } from '../../common/arguments.js'
import { systemClock } from '../../common/time/clock.js'
import type { EngineNotices, EngineTransactions } from '../engine.js'
import { isPool } from './address.js'
import { queueError } from './database.js'
import { callOf, jobArgument } from './wire.js'

/** Nothing reports the user's commit. So steps follow a job at doubling intervals, up to the next look. */
const firstStepMs = 10
const lastStepMs = 640

/** Adds jobs in the user's transactions. It runs in the user's thread, as their client cannot leave that. */
export function transactionsOf(schema: string, notices: EngineNotices): EngineTransactions {
  let pauseMs = Infinity
  let cancelTimer: (() => void) | undefined
  const stepIn = (ms: number): void => {
    cancelTimer?.()
    pauseMs = ms
    if (ms > lastStepMs) return
    cancelTimer = systemClock.after(ms, () => {
      notices.receive({ services: [], tokens: [], locks: [], hasCancelled: false, hasStaged: true })
      stepIn(2 * ms)
    })
  }
  return {
    async add(client, job, blob) {
      if (isPool(client) || typeof client?.query !== 'function') {
        throw refuse('client', client, 'the client of pg that runs the transaction, such as one of pool.connect()')
      }
      const args = JSON.stringify({ process: notices.process, jobs: [jobArgument(job, blob?.id)] })
      const payload =
        blob === undefined ? null : Buffer.from(blob.bytes.buffer, blob.bytes.byteOffset, blob.bytes.length)
      try {
        const result = await client.query(callOf(schema, 'stage'), [args, payload])
        if (pauseMs > firstStepMs) stepIn(firstStepMs)
        const { rows = [] } = (result ?? {}) as { readonly rows?: readonly { readonly it: string }[] }
        return rows.map(({ it }) => JSON.parse(it) as string)
      } catch (error) {
        throw queueError(error)
      }
    },
  }
}
