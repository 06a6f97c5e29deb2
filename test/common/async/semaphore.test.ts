import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { Semaphore } from '../../../lib/common/async/semaphore.js'
import { deferred } from '../../../lib/common/async/wait.js'

/**
 * Queues one task on the semaphore for each weight. The returned `end(index)` finishes a task, and resolves to the
 * indexes of all tasks that have started.
 */
function holders(semaphore: Semaphore, weights: number[]) {
  const begun: number[] = []
  const gates = weights.map(() => deferred())
  const runs = gates.map(({ promise }, at) => semaphore.run(() => (begun.push(at), promise), weights[at]))
  const end = async (at: number) => {
    gates[at]!.resolve()
    await setImmediate()
    return begun
  }
  return { begun, gates, end, outcomes: Promise.allSettled(runs) }
}

t.test('a semaphore runs at most maxHolders tasks concurrently, in FIFO order', async (t) => {
  const { begun, end } = holders(new Semaphore({ maxHolders: 2 }), [0, 0, 0, 0])
  t.strictSame(begun, [0, 1])
  t.strictSame(await end(1), [0, 1, 2])
  t.strictSame(await end(0), [0, 1, 2, 3])
})

t.test('a task of any weight can start if the running tasks weigh less than maxWeight in total', async (t) => {
  const { begun, end } = holders(new Semaphore({ maxWeight: 10 }), [9, 500, 4, 6, 1])
  t.strictSame(begun, [0, 1])
  t.strictSame(await end(0), [0, 1])
  t.strictSame(await end(1), [0, 1, 2, 3])
})

t.test('a semaphore is idle once its waiting tasks have been rejected and its running task has failed', async (t) => {
  const semaphore = new Semaphore({ maxHolders: 1 })
  const { begun, gates, outcomes } = holders(semaphore, [1, 1])
  semaphore.rejectWaiting('outage')
  t.equal(semaphore.isIdle, false)
  gates[0]!.reject('failure')
  t.match(await outcomes, [{ reason: 'failure' }, { reason: 'outage' }])
  t.strictSame([begun, semaphore.isIdle], [[0], true])
})
