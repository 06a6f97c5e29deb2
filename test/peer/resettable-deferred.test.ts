import t from 'tap'
import { ResettableDeferred } from '../../lib/peer/resettable-deferred.js'

t.test('resetIfSettled() returns a new deferred only if the current one has settled', async (t) => {
  const first = new ResettableDeferred<number>()
  t.equal(first.resetIfSettled(), first)
  first.resolve(1)
  t.not(first.resetIfSettled(), first)
  t.equal(await first.request(), 1)
})

t.test('rejectQuietly() rejects the promise without causing an unhandled rejection', async (t) => {
  const readiness = new ResettableDeferred<number>()
  readiness.rejectQuietly(new Error('seen'))
  await new Promise((resolve) => setImmediate(resolve))
  await t.rejects(readiness.request(), { message: 'seen' })
})
