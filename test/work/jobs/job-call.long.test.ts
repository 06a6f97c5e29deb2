/** Tests the job options and handler methods whose support depends on the engine, against real servers. */
import pg from 'pg'
import t, { type Test } from 'tap'
import { type Call, type Dispatcher, openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { noPostgres, postgres } from '../../queue/fixtures/postgres.js'
import { missing, nats, rabbit } from '../../queue/fixtures/servers.js'
import { peerWith } from '../fixtures/queued.js'

t.setTimeout(fileTimeoutMs)

/** Delays at which a signed or unsigned 32-bit timer would overflow, and the maximum. */
const longDelays = [2 ** 31 + 1, 2 ** 32 + 1, Infinity]

/** Checks that `retryAfter` overrides the backoff in both directions. Resolves to a job that waits for its retry. */
async function checkRetryAfter(t: Test, work: Dispatcher): Promise<string> {
  const attempts = new Map<string | undefined, number>()
  const handler = (ms: number, call: Call): unknown => {
    attempts.set(call.token, call.attempt)
    if (call.attempt > 1) return call.token
    call.retryAfter(ms)
    if (ms === 0) return new Promise(() => undefined)
    throw new Error('429')
  }
  work.serve('hook', handler, { durable: true })
  const waiting = await Promise.all(longDelays.map((ms) => work.enqueue('hook', ms, { backoff: 0 })))
  await until(() => attempts.size === waiting.length)
  const backoff = 86_400_000
  const retried = [
    await work.enqueue('hook', 2_000, { backoff }),
    await work.enqueue('hook', 0, { backoff, timeout: 50 }),
  ]
  t.strictSame(await Promise.all(retried.map((token) => work.outcome(token))), retried)
  t.strictSame(
    waiting.map((token) => attempts.get(token)),
    [1, 1, 1],
  )
  return waiting.at(-1) as string
}

for (const [program, start] of [
  ['nats-server', nats],
  ['rabbitmq-server', rabbit],
] as const) {
  t.test(`${program} supports retryAfter, and rejects the rest`, { skip: missing(program) ?? false }, async (t) => {
    const server = await start()
    t.teardown(() => server.remove())
    const { work } = await peerWith(t, await openQueue(server.url))
    const unsupported = { code: 'ERR_OPTION', message: /requires a queue on PostgreSQL/ }
    await t.rejects(work.enqueue('hook', 1, { group: 'a' }), unsupported)
    await t.rejects(work.enqueue('hook', 1, { key: 'k', duplicate: 'reject' }), unsupported)
    await t.rejects(work.limit('hook', { perSecond: 1, concurrency: 1 }), unsupported)
    await t.rejects(work.limit('hook', { groupConcurrency: 1 }), unsupported)
    t.strictSame(await work.queues(), [])
    t.equal((await work.job(await checkRetryAfter(t, work)))?.error, undefined)
  })
}

t.test('PostgreSQL', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())

  await t.test('a job that waits for a retry shows its error', async (t) => {
    const { work } = await peerWith(t, await openQueue(await server.fresh()))
    t.match(await work.job(await checkRetryAfter(t, work)), { state: 'delayed', error: { message: '429' } })
  })

  await t.test('a waiting job that can no longer start does not make a new job a duplicate', async (t) => {
    const { work } = await peerWith(t, await openQueue(await server.fresh()))
    const options = { dedupe: 'id', duplicate: 'reject' } as const
    await work.enqueue('hook', 'expired', { ...options, delay: 3_600_000, expiresAt: 1e11 })
    const token = await work.enqueue('hook', 'new', options)
    await t.rejects(work.enqueue('hook', 'duplicate', options), { token })
    work.serve('hook', (input) => input, { durable: true })
    t.equal(await work.outcome(token), 'new')
  })

  await t.test('group and duplicate apply in a transaction', async (t) => {
    const url = await server.fresh()
    const { work } = await peerWith(t, await openQueue(url))
    const client = new pg.Client(url)
    await client.connect()
    t.teardown(() => client.end())
    await work.limit('hook', { groupConcurrency: 1 })
    await client.query('begin')
    const options = { client, group: 'a', dedupe: 'id', duplicate: 'reject' } as const
    const token = await work.enqueue('hook', 'a', options)
    await t.rejects(work.enqueue('hook', 'a', options), { code: 'ERR_KEY_REUSED', token })
    for (const group of ['a', 'b']) await work.enqueue('hook', group, { client, group })
    await client.query('commit')
    const started: string[] = []
    work.serve('hook', (group: string) => new Promise(() => started.push(group)), { durable: true })
    await until(() => started.includes('a') && started.includes('b'))
    t.match(await work.queues(), [{ waiting: 1, running: 2 }])
  })
})
