import t from 'tap'
import { ReadProgress } from '../../../lib/queue/amqp/browse.js'

t.test('ReadProgress ignores errors that occur after the read has finished', async (t) => {
  const reading = new ReadProgress(60_000, 'it took too long')
  reading.resetIdleTimer()
  t.equal(reading.isEnded, false)
  reading.end()
  reading.fail(new Error('too late'))
  reading.resetIdleTimer()
  await reading.ended
  t.equal(reading.isEnded, true)
})

t.test('ReadProgress rejects if the read makes no progress in time, or if fail() is called', async (t) => {
  await t.rejects(new ReadProgress(1, 'it took too long').ended, { message: 'it took too long' })
  const reading = new ReadProgress(60_000, 'it took too long')
  reading.fail(new Error('gone'))
  await t.rejects(reading.ended, { message: 'gone' })
  reading.end()
})
