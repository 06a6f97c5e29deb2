import t from 'tap'
import { ReadProgress } from '../../../lib/queue/amqp/browse.js'

t.test('a finished read ignores later errors', async (t) => {
  const reading = new ReadProgress(60_000, 'it took too long')
  reading.resetIdleTimer()
  t.equal(reading.isEnded, false)
  reading.end()
  reading.fail(new Error('too late'))
  reading.resetIdleTimer()
  await reading.ended
  t.equal(reading.isEnded, true)
})

t.test('a read fails on an idle timeout or a channel error', async (t) => {
  await t.rejects(new ReadProgress(1, 'it took too long').ended, { message: 'it took too long' })
  const reading = new ReadProgress(60_000, 'it took too long')
  reading.fail(new Error('gone'))
  await t.rejects(reading.ended, { message: 'gone' })
  reading.end()
})
