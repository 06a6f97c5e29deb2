import { getEventListeners } from 'node:events'
import { setImmediate as turn } from 'node:timers/promises'
import t from 'tap'
import { deferred, settledWithin, sleep, raceTimeout } from '../../../lib/common/async/wait.js'
import { ManualTimers } from '../fixtures/manual-timers.js'

t.test('sleep() supports durations longer than the maximum delay of a single timer', async (t) => {
  const timers = new ManualTimers()
  let hasEnded = false
  void sleep(timers, 2 ** 31 + 4).then(() => (hasEnded = true))
  t.equal(timers.fire(), 2 ** 31 - 1)
  await turn()
  t.equal(hasEnded, false)
  t.equal(timers.fire(), 5)
  await turn()
  t.equal(hasEnded, true)
})

t.test('raceTimeout() settles on a result, error, timeout or abort, and removes its timer and listener', async (t) => {
  for (const [end, expected] of [
    ['result', 7],
    ['error', 'no'],
    ['time', undefined],
    ['signal', undefined],
  ]) {
    const [timers, abort, step] = [new ManualTimers(), new AbortController(), deferred<number>()]
    const waiting = raceTimeout(timers, 10, step.promise, abort.signal).catch((error: unknown) => error)
    if (end === 'result') step.resolve(7)
    else if (end === 'time') timers.fire()
    else if (end === 'signal') abort.abort()
    // If `raceTimeout()` has already settled, this must not cause an unhandled rejection.
    step.reject('no')
    t.equal(await waiting, expected, `${end}`)
    t.strictSame([timers.size, getEventListeners(abort.signal, 'abort')], [0, []])
  }
})

t.test('sleep() resolves immediately if its signal is already aborted', async (t) => {
  const timers = new ManualTimers()
  await sleep(timers, 10, AbortSignal.abort())
  t.equal(timers.size, 0)
})

t.test('settledWithin() treats rejected promises as settled', async (t) => {
  const timers = new ManualTimers()
  await settledWithin(timers, 10, [Promise.reject(new Error('no')), Promise.resolve()])
  t.equal(timers.size, 0)
})
