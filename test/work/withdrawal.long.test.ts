import sinon from 'sinon'
import t, { type Test } from 'tap'
import { deferred } from '../../lib/common/async/wait.js'
import { Telepathine } from '../../lib/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { until } from '../fixtures/until.js'

async function twoDispatchers(t: Test) {
  const first = await new Telepathine(0).start().ready()
  const second = await new Telepathine(0, [first.name]).start().joined()
  t.teardown(() => Promise.all([first.stop(), second.stop()]))
  await until(() => first.livePeers().length === 1)
  return [first, second].map((peer) => new Dispatcher(peer))
}

/** Whether the stop resolves without a timer or input. Fake timers are global, so these tests have their own process. */
async function endsUnderFakeTimers(stop: () => Promise<void>) {
  const nextTurn = new Promise((resolve) => setImmediate(resolve, false))
  const clock = sinon.useFakeTimers({ toFake: ['setTimeout', 'setImmediate'] })
  const hasEnded = await Promise.race([stop().then(() => true), nextTurn])
  clock.tick(0)
  clock.restore()
  return hasEnded
}

t.test('an unused worker beside another peer stops under fake timers', async (t) => {
  const [work] = await twoDispatchers(t)
  work.serve('echo', String)
  t.ok(await endsUnderFakeTimers(() => work.stop()))
})

t.test('a withdrawal with a running call ends under fake timers', async (t) => {
  const [work, caller] = await twoDispatchers(t)
  const [begun, result] = [deferred(), deferred<string>()]
  const withdraw = work.serve('slow', () => (begun.resolve(), result.promise))
  const answer = caller.request('slow')
  await begun.promise
  result.resolve('done')
  t.ok(await endsUnderFakeTimers(withdraw))
  t.equal(await answer, 'done')
})
