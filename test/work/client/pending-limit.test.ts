import t from 'tap'
import type { Clock } from '../../../lib/common/time/clock.js'
import { PendingLimit } from '../../../lib/work/client/pending-limit.js'

/** Creates a clock whose timers the test fires manually. */
function manualClock() {
  const timers: { readonly ms: number; readonly run: () => void }[] = []
  const soon: (() => void)[] = []
  const later = (ms: number, run: () => void): (() => void) => {
    timers.push({ ms, run })
    return () => undefined
  }
  const clock = {
    now: () => 0,
    after: later,
    soon: (run: () => void) => {
      soon.push(run)
      return () => undefined
    },
  }
  return { timers, soon, clock: clock as unknown as Clock }
}

t.test('starts queued calls asynchronously and in order when capacity becomes available', async (t) => {
  const { clock, soon } = manualClock()
  const queue = new PendingLimit(clock, 2)
  const started: string[] = []
  const wait = (name: string): void => {
    const start = (): void => {
      started.push(name)
      queue.pending++
    }
    if (queue.hasCapacity) start()
    else queue.wait(1_000, undefined, start, (error) => started.push(`${name}: ${error.code}`))
  }
  for (const name of ['a', 'b', 'c', 'd', 'e']) wait(name)
  t.strictSame(started, ['a', 'b', 'e: ERR_OVERLOAD'], 'as many calls can wait as can be in flight')
  t.throws(() => queue.check(), { code: 'ERR_OVERLOAD' })
  queue.pending--
  queue.onCallEnded()
  t.equal(started.length, 3)
  soon.shift()?.()
  t.strictSame(started.slice(3), ['c'])
  queue.stop('stopped')
  t.strictSame(started.slice(4), ['d: ERR_STOPPED'])
  t.equal(queue.waiting, 0)
})

t.test('a timeout of more than 24 days does not overflow the system timer or fire early', async (t) => {
  const { clock, timers } = manualClock()
  const queue = new PendingLimit(clock, 1)
  queue.pending = 1
  queue.wait(
    3e9,
    undefined,
    () => t.fail('started'),
    (error) => t.equal(error.code, 'ERR_TIMEOUT'),
  )
  t.equal(timers[0]?.ms, 2 ** 31 - 1)
  timers[0]?.run()
  t.equal(queue.waiting, 1)
  timers[1]?.run()
  t.equal(queue.waiting, 0)
})
