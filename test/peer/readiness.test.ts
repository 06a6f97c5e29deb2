import t from 'tap'
import { Readiness } from '../../lib/peer/readiness.js'

t.test('a promise is renewed only once it is settled', async (t) => {
  const first = new Readiness<number>()
  t.equal(first.renewed(), first)
  first.resolve(1)
  t.not(first.renewed(), first)
  t.equal(await first.request(), 1)
})

t.test('a rejection that was reported elsewhere causes no warning', async (t) => {
  const readiness = new Readiness<number>()
  readiness.rejectQuietly(new Error('seen'))
  await new Promise((resolve) => setImmediate(resolve))
  await t.rejects(readiness.request(), { message: 'seen' })
})
