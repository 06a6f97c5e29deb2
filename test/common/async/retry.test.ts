import t from 'tap'
import { retry } from '../../../lib/common/async/retry.js'

function policyOf(onError: (error: unknown) => void) {
  const pauses: number[] = []
  const after = (ms: number, run: () => void) => {
    pauses.push(ms)
    const immediate = setImmediate(run)
    return () => clearImmediate(immediate)
  }
  return { pauses, timers: { after }, delayMs: 10, maxDelayMs: 35, onError }
}

t.test('the retry delay doubles up to its maximum, until the operation succeeds', async (t) => {
  const errors: unknown[] = []
  const policy = policyOf((error) => errors.push(error))
  t.equal(await retry(() => (errors.length < 4 ? Promise.reject(errors.length) : Promise.resolve('ok')), policy), 'ok')
  t.strictSame(
    [errors, policy.pauses],
    [
      [0, 1, 2, 3],
      [10, 20, 35, 35],
    ],
  )
})

t.test('retry() rejects without another delay if onError throws', async (t) => {
  const policy = policyOf((cause) => {
    throw new Error('given up', { cause })
  })
  await t.rejects(
    retry(() => Promise.reject('down'), policy),
    { message: 'given up', cause: 'down' },
  )
  t.strictSame(policy.pauses, [])
})
