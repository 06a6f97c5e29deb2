import sinon from 'sinon'
import t from 'tap'
import { queuedCrew } from '../fixtures/simulated.js'

t.test('outcome() rejects for an unknown job, and keeps waiting for a known one', async (t) => {
  const { crew, sim } = await queuedCrew(1)
  const work = crew.work(0)
  const known = crew.watch(work.outcome(await crew.value(work.enqueue('unserved'))))
  const unknown = await crew.settles(work.outcome('x'.repeat(24)))
  t.match(unknown, { error: { code: 'ERR_KEY', message: /x{24} is unknown/ }, tookMs: 1_000 })
  await sim.run(600_000)
  t.notOk(known.isSettled)
})

t.test('outcome() outlasts a failed lookup, and rejects once the queue has lost the job', async (t) => {
  const { crew, sim, queue } = await queuedCrew(1)
  const work = crew.work(0)
  const token = await crew.value(work.enqueue('unserved'))
  const has = sinon.stub(queue.of(crew.peer(0)).engine.control, 'has').rejects(new Error('the server is down'))
  const waiting = crew.watch(work.outcome(token))
  await sim.run(2_000)
  t.strictSame([has.callCount, waiting.isSettled], [1, false])
  has.resolves(false)
  await sim.run(60_000)
  t.match(waiting.error, { code: 'ERR_KEY', maybeExecuted: true })
})
