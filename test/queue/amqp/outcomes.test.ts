import t from 'tap'
import { claimPrefix, OutcomeCache } from '../../../lib/queue/amqp/outcomes.js'

const bytes = (text: string): Uint8Array => Buffer.from(text)

/**
 * Calls `catchUp()` with a fake stream, which immediately delivers the marker message that the cache writes to detect
 * the end of the stream.
 */
const catchUp = (outcomes: OutcomeCache): Promise<void> =>
  outcomes.catchUp(async (mark) => outcomes.add(mark, new Uint8Array(0)))

t.test('while the outcome stream is replayed, listeners are not called until the cache has caught up', async (t) => {
  const outcomes = new OutcomeCache(60_000)
  const seen: string[] = []
  outcomes.watch('x', (outcome) => seen.push(String(outcome)))
  outcomes.watch('y', (outcome) => seen.push(String(outcome)))
  outcomes.resetForReplay()
  outcomes.add('x', bytes('failed'))
  outcomes.add('y', bytes('done'))
  t.equal(outcomes.get('x'), undefined)
  outcomes.add('x', new Uint8Array(0))
  await catchUp(outcomes)
  t.strictSame(seen, ['done'])
  t.equal(outcomes.get('x'), undefined)
  t.strictSame(outcomes.get('y'), bytes('done'))
  outcomes.add('x', bytes('well'))
  t.strictSame(seen, ['done', 'well'], 'later outcomes are reported immediately')
})

t.test('the cache keeps the first claim to run a job, but the latest outcome of a job', async (t) => {
  const outcomes = new OutcomeCache(60_000)
  for (const name of [`${claimPrefix}x`, 'x']) {
    outcomes.add(name, bytes('one'))
    outcomes.add(name, bytes('two'))
  }
  t.strictSame(outcomes.get(`${claimPrefix}x`), bytes('one'))
  t.strictSame(outcomes.get('x'), bytes('two'))
})

t.test('concurrent catchUp() calls are batched, with one marker message in flight at a time', async (t) => {
  const outcomes = new OutcomeCache(60_000)
  const marks: string[] = []
  const write = async (mark: string): Promise<void> => void marks.push(mark)
  const done: number[] = []
  const all = [1, 2, 3].map((n) => outcomes.catchUp(write).then(() => done.push(n)))
  t.equal(marks.length, 1)
  outcomes.add(marks[0] as string, new Uint8Array(0))
  await all[0]
  t.strictSame(done, [1])
  await new Promise((resolve) => setImmediate(resolve))
  t.equal(marks.length, 2, 'one mark for both')
  outcomes.add(marks[1] as string, new Uint8Array(0))
  await Promise.all(all)
  t.equal(marks.length, 2)
})

t.test('the cache returns no outcomes after a failed catchUp(), until a later one succeeds', async (t) => {
  const outcomes = new OutcomeCache(60_000)
  outcomes.resetForReplay()
  outcomes.add('x', bytes('one'))
  await t.rejects(
    outcomes.catchUp(async () => Promise.reject(new Error('away'))),
    { message: 'away' },
  )
  t.equal(outcomes.get('x'), undefined)
  await catchUp(outcomes)
  t.strictSame(outcomes.get('x'), bytes('one'))
})

t.test('evicts the oldest outcomes when the count, size or age limit is exceeded', (t) => {
  let now = 1_000_000
  const { now: real } = Date
  Date.now = () => now
  t.teardown(() => (Date.now = real))
  const many = new OutcomeCache(60_000)
  for (let i = 0; i <= 100_000; i++) many.add(`t${i}`, bytes('1'))
  t.equal(many.get('t0'), undefined)
  t.ok(many.get('t1'))
  now += 60_001
  many.add('last', bytes('1'))
  t.equal(many.get('t100000'), undefined)
  t.ok(many.get('last'))
  const large = new OutcomeCache(60_000)
  for (let i = 0; i < 3; i++) large.add(`t${i}`, new Uint8Array(64 << 20))
  t.equal(large.get('t0'), undefined)
  t.ok(large.get('t1'))
  t.end()
})
