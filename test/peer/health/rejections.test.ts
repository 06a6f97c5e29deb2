import t from 'tap'
import { Rejections } from '../../../lib/peer/health/rejections.js'
import type { Rejection } from '../../../lib/peer/types.js'

t.test('repeated rejections of one host for one reason are all counted, but reported once per interval', async (t) => {
  let now = 0
  const told: Rejection[] = []
  const rejections = new Rejections(
    () => now,
    (rejection) => told.push(rejection),
  )
  for (let port = 1; port <= 100; port++) rejections.add(`10.0.0.1:${port}`, 'noise', 'malformed')
  rejections.add('10.0.0.1:101', 'no key', 'malformed')
  rejections.add('[::1]:7', 'noise', 'malformed')
  rejections.add('[::1]:8', 'noise', 'malformed')
  now = 9_999
  rejections.add('10.0.0.1:7', 'noise', 'malformed')
  t.strictSame(told, [
    { address: '10.0.0.1:1', code: 'malformed', reason: 'noise', count: 1 },
    { address: '10.0.0.1:101', code: 'malformed', reason: 'no key', count: 100 },
    { address: '[::1]:7', code: 'malformed', reason: 'noise', count: 1 },
  ])
  now = 10_000
  rejections.add('10.0.0.1:7', 'noise', 'malformed')
  t.strictSame(told.at(-1), { address: '10.0.0.1:7', code: 'malformed', reason: 'noise', count: 3 })
  t.equal(rejections.total, 105)
  t.equal(
    told.reduce((sum, { count }) => sum + count, 0),
    105,
  )
})

t.test('the number of reports per interval is capped, regardless of the number of hosts', async (t) => {
  let now = 5
  const told: Rejection[] = []
  const rejections = new Rejections(
    () => now,
    (rejection) => told.push(rejection),
  )
  for (let i = 0; i < 10_000; i++) rejections.add(`10.0.${i >> 8}.${i & 255}:1`, 'noise', 'malformed')
  t.equal(told.length, 16)
  now += 10_000
  rejections.add('10.9.9.9:1', 'noise', 'malformed')
  t.strictSame(told.at(-1), { address: '10.9.9.9:1', code: 'malformed', reason: 'noise', count: 10_000 - 15 })
})

t.test('rejections are counted by kind, not by message', async (t) => {
  const rejections = new Rejections(
    () => 0,
    () => undefined,
  )
  for (const code of ['protocol', 'protocol', 'security:clock'] as const) rejections.add('10.0.0.1:1', 'too many', code)
  t.match(rejections.byKind, { protocol: 2, security: 1, limit: 0 })
})
