import sinon from 'sinon'
import t from 'tap'
import { AsyncResults } from '../../lib/http/results.js'

const gone = { code: 'ERR_KEY' }

t.test('a result is kept under a random token until it is removed', async (t) => {
  const results = new AsyncResults()
  const [a, b] = [results.add(() => undefined), results.add(() => undefined)]
  t.match(a.token, /^[\w-]{24}$/)
  t.not(a.token, b.token)
  t.equal(results.find(a.token).outcome, undefined)
  results.storeResponse(a, 200, '1')
  t.strictSame(results.find(a.token).outcome, { status: 200, text: '1' })
  results.remove(a)
  results.remove(a)
  t.throws(() => results.find(a.token), gone)
  results.storeResponse(a, 200, 'late')
  t.throws(() => results.find(a.token), gone)
  results.close()
})

t.test('at the limit of 1,000 results, the oldest finished result is evicted, but never a pending one', async (t) => {
  const results = new AsyncResults()
  const all = Array.from({ length: 1_000 }, () => results.add(() => undefined))
  t.throws(() => results.add(() => undefined), { code: 'ERR_OVERLOAD' })
  const [first, second, third] = all
  if (!first || !second || !third) throw new Error('unreachable')
  results.storeResponse(second, 200, '2')
  results.storeResponse(first, 200, '1')
  results.add(() => undefined)
  t.throws(() => results.find(second.token), gone, 'it finished first')
  t.ok(results.find(first.token))
  t.ok(results.find(third.token))
  results.close()
})

t.test('the oldest results are evicted when their total size exceeds 64 MiB', async (t) => {
  const results = new AsyncResults()
  const text = 'x'.repeat(30 << 20)
  const all = Array.from({ length: 3 }, () => results.add(() => undefined))
  for (const result of all) results.storeResponse(result, 200, text)
  const there = all.map(({ token }) => {
    try {
      return results.find(token).token === token
    } catch {
      return false
    }
  })
  t.strictSame(there, [false, true, true])
  results.close()
})

t.test('a result expires 10 minutes after its task has finished', async (t) => {
  const clock = sinon.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  t.teardown(() => clock.restore())
  const results = new AsyncResults()
  const [pending, finished] = [results.add(() => undefined), results.add(() => undefined)]
  clock.tick(1_000)
  results.storeResponse(finished, 200, '1')
  clock.tick(10 * 60_000 - 1)
  t.ok(results.has(finished.token))
  clock.tick(1)
  t.notOk(results.has(finished.token))
  t.ok(results.has(pending.token), 'a pending task does not expire')
  results.close()
})

t.test('close() cancels pending tasks', async (t) => {
  const results = new AsyncResults()
  const cancelled: string[] = []
  const [done, running] = [results.add(() => cancelled.push('done')), results.add(() => cancelled.push('running'))]
  results.storeResponse(done, 200, '')
  results.close()
  t.strictSame(cancelled, ['running'])
  t.throws(() => results.find(running.token), gone)
})
