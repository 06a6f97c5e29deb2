import t from 'tap'
import type { Clock } from '../../../lib/common/time/clock.js'
import { RegistryWaiters } from '../../../lib/work/routing/waiters.js'

/** Creates a clock whose timers the test fires manually. */
function manualClock() {
  const timers: { readonly ms: number; readonly run: () => void }[] = []
  const after = (ms: number, run: () => void): (() => void) => {
    timers.push({ ms, run })
    return () => undefined
  }
  return { timers, clock: { after } as unknown as Clock }
}

const waiting = { description: 'waiting for 1 worker', signal: undefined }

t.test('wait() resolves once its condition is met', async (t) => {
  const waiters = new RegistryWaiters(manualClock().clock)
  let isMet = false
  let isSettled = false
  const wait = waiters.wait(t, { ...waiting, isMet: () => isMet, timeoutMs: Infinity }).then(() => (isSettled = true))
  waiters.check()
  await Promise.resolve()
  t.notOk(isSettled)
  isMet = true
  waiters.check()
  t.ok(await wait)
})

t.test('wait() rejects when it times out, its signal aborts or its owner stops', async (t) => {
  const { timers, clock } = manualClock()
  const waiters = new RegistryWaiters(clock)
  const isMet = (): boolean => false
  const late = waiters.wait(t, { ...waiting, isMet, timeoutMs: 10 })
  timers[0]?.run()
  await t.rejects(late, { code: 'ERR_TIMEOUT', message: 'waiting for 1 worker took longer than 10 ms' })
  const controller = new AbortController()
  const aborted = waiters.wait(t, { ...waiting, isMet, timeoutMs: Infinity, signal: controller.signal })
  controller.abort()
  await t.rejects(aborted, { code: 'ERR_ABORTED' })
  const [mine, other] = [t, {}].map((owner) => waiters.wait(owner, { ...waiting, isMet, timeoutMs: Infinity }))
  waiters.stop(t, 'stopped')
  await t.rejects(mine as Promise<void>, { code: 'ERR_STOPPED', message: 'stopped' })
  waiters.stop(undefined, 'all stopped')
  await t.rejects(other as Promise<void>, { message: 'all stopped' })
})

t.test('a timeout of more than 24 days does not overflow the system timer or fire early', async (t) => {
  const { timers, clock } = manualClock()
  const wait = new RegistryWaiters(clock).wait(t, { ...waiting, isMet: () => false, timeoutMs: 3e9 })
  t.equal(timers[0]?.ms, 2 ** 31 - 1)
  timers[0]?.run()
  t.equal(timers[1]?.ms, 3e9 - (2 ** 31 - 1))
  timers[1]?.run()
  await t.rejects(wait, { code: 'ERR_TIMEOUT' })
})
