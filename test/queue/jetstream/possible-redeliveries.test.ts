import t from 'tap'
import { PossibleRedeliveries } from '../../../lib/queue/jetstream/possible-redeliveries.js'

t.test('the lastSequence promise resolves on reconnect, even after several disconnects', async (t) => {
  const jobs = new PossibleRedeliveries()
  jobs.onDisconnect()
  const first = jobs.lastSequence
  jobs.onDisconnect()
  const second = jobs.lastSequence
  jobs.onConnect(Promise.resolve(7))
  t.strictSame(await Promise.all([first, second, jobs.lastSequence]), [7, 7, 7])
  jobs.onConnect(Promise.resolve(9))
  t.equal(await jobs.lastSequence, 9)
})
