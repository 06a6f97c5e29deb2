import t from 'tap'
import { startWatch } from '../../lib/queue/watch.js'

t.test('startWatch() reports a job outcome that is already stored', async (t) => {
  const seen: unknown[] = []
  const end = (): void => void t.fail('the watch should continue')
  t.equal(await startWatch(end, Promise.resolve(Uint8Array.of(1)), (outcome) => seen.push(outcome)), end)
  t.equal(await startWatch(end, Promise.resolve(undefined), (outcome) => seen.push(outcome)), end)
  t.strictSame(seen, [Uint8Array.of(1)])
})

t.test('startWatch() stops watching and rejects if the initial outcome lookup fails', async (t) => {
  let isEnded = false
  const end = (): void => void (isEnded = true)
  await t.rejects(
    startWatch(end, Promise.reject(new Error('away')), () => t.fail('no outcome')),
    { message: 'away' },
  )
  t.equal(isEnded, true)
})
