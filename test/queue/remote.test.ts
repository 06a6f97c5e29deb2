import t from 'tap'
import { decodeDeadLetter, encodeDeadLetter, settled, startWatch, within } from '../../lib/queue/remote.js'
import { virtualTime } from '../fixtures/virtual-time.js'

t.test('waits for a value or an error, up to the time limit', async (t) => {
  const durationOf = virtualTime(t)
  const value = (ms: number): Promise<unknown> => new Promise((resolve) => setTimeout(resolve, ms))
  const error = (ms: number): Promise<unknown> => value(ms).then(() => Promise.reject(new Error('no')))
  for (const promise of [value, error]) {
    t.equal(await durationOf(() => settled(promise(50), 100)), 50)
    t.equal(await durationOf(() => settled(promise(150), 100)), 100)
  }
})

t.test('a promise that takes too long counts as undefined', async (t) => {
  t.equal(await within(Promise.resolve(1), 60_000), 1)
  t.equal(await within(new Promise(() => undefined), 1), undefined)
  await t.rejects(within(Promise.reject(new Error('no')), 60_000), { message: 'no' })
})

t.test('a new watch reports an outcome that exists already', async (t) => {
  const seen: unknown[] = []
  const end = (): void => void t.fail('the watch goes on')
  t.equal(await startWatch(end, Promise.resolve(Uint8Array.of(1)), (outcome) => seen.push(outcome)), end)
  t.equal(await startWatch(end, Promise.resolve(undefined), (outcome) => seen.push(outcome)), end)
  t.strictSame(seen, [Uint8Array.of(1)])
})

t.test('a watch ends if the outcome cannot be looked up', async (t) => {
  let isEnded = false
  const end = (): void => void (isEnded = true)
  await t.rejects(
    startWatch(end, Promise.reject(new Error('away')), () => t.fail('no outcome')),
    { message: 'away' },
  )
  t.equal(isEnded, true)
})

t.test('dead letters survive a round trip, and truncated ones are recognised', (t) => {
  const bytes = encodeDeadLetter(Uint8Array.of(1, 2), Uint8Array.of(3))
  t.strictSame([...bytes], [0, 0, 0, 2, 1, 2, 3])
  const { outcome, job } = decodeDeadLetter(bytes) ?? {}
  t.strictSame(
    [outcome, job].map((part) => [...(part ?? [])]),
    [[1, 2], [3]],
  )
  for (const length of [0, 3, 5]) t.equal(decodeDeadLetter(bytes.subarray(0, length)), undefined, `${length} bytes`)
  t.end()
})
