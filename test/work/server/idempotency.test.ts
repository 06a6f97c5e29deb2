import t from 'tap'
import { IdempotencyCache } from '../../../lib/work/server/idempotency.js'
import { MessageKind } from '../../../lib/work/wire/frame.js'
import { PayloadFormat } from '../../../lib/work/wire/payload.js'

const result = (n: number) => ({ kind: MessageKind.result, bytes: new Uint8Array(n), format: PayloadFormat.encoded })

t.test("find() returns a key's running call or cached result, and detects reuse with a different input", async (t) => {
  const cache = new IdempotencyCache<string>()
  t.strictSame(cache.find('k', 'h', 0), { kind: 'new' })
  cache.start('k', 'h', 'call')
  t.strictSame(cache.find('k', 'h', 0), { kind: 'running', call: 'call' })
  t.strictSame(cache.find('k', 'other', 0), { kind: 'other' })
  cache.storeResult('k', 'another call', result(1), 0)
  t.equal(cache.find('k', 'h', 0).kind, 'running')
  cache.storeResult('k', 'call', result(1), 0)
  t.strictSame(cache.find('k', 'h', 0), { kind: 'done', result: result(1) })
})

t.test('a failed call is removed from the cache', async (t) => {
  const cache = new IdempotencyCache<string>()
  cache.start('f', 'h', 'call')
  cache.removeIfRunning('f', 'another call')
  t.equal(cache.find('f', 'h', 0).kind, 'running')
  cache.removeIfRunning('f', 'call')
  t.strictSame(cache.find('f', 'other', 0), { kind: 'new' })
})

t.test('a result is kept for ten minutes', async (t) => {
  const cache = new IdempotencyCache<string>()
  cache.start('k', 'h', 'call')
  cache.storeResult('k', 'call', result(1), 1_000)
  t.equal(cache.find('k', 'other', 600_999).kind, 'other')
  t.equal(cache.find('k', 'other', 601_000).kind, 'new')
})

t.test('evicts the oldest results at the count or size limit, but keeps running calls', async (t) => {
  const cache = new IdempotencyCache<string>()
  cache.start('running', 'h', 'call')
  for (let i = 0; i < 10_005; i++) {
    cache.start(`k${i}`, 'h', 'call')
    cache.storeResult(`k${i}`, 'call', result(1), 0)
  }
  t.equal(cache.find('k5', 'h', 0).kind, 'new')
  t.equal(cache.find('k6', 'h', 0).kind, 'done')
  t.equal(cache.find('running', 'h', 0).kind, 'running')
  cache.start('large', 'h', 'call')
  cache.storeResult('large', 'call', result(64 << 20), 0)
  t.equal(cache.find('k10004', 'h', 0).kind, 'new')
  t.equal(cache.find('large', 'h', 0).kind, 'done')
})
