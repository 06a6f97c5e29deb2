import t from 'tap'
import { ask, served } from './fixtures/ask.js'
import { queued } from './fixtures/queued.js'

const post = (json: unknown, headers: Readonly<Record<string, string>> = {}) => ({
  method: 'POST',
  json,
  headers: { prefer: 'respond-async', ...headers },
})

t.test('a request with Prefer: respond-async is stored as a job if its service is durable', async (t) => {
  const { peer, work } = await queued(t)
  work.serve('double', (n: number) => 2 * n, { durable: true })
  work.serve('plain', (n: number) => n)
  const first = await ask(peer, '/jobs/double', post(21))
  t.match(first, { status: 202, json: { done: false, durable: true }, headers: { location: /^\/jobs\/[\w-]{24}$/ } })
  const { location } = first.headers as { location: string }
  await work.outcome(location.slice('/jobs/'.length))
  t.match(await ask(peer, location), { status: 200, json: 42 })
  t.match(await ask(peer, location), { status: 200, json: 42 }, 'the outcome can be read again')
  const plain = await ask(peer, '/jobs/plain', post(1))
  t.strictSame(Object.keys(plain.json as object), ['token', 'done'], 'not stored')
})

t.test('a pending job reports its progress and can be cancelled', async (t) => {
  const { peer, work } = await queued(t)
  work.serve(
    'long',
    async (_, call) => {
      await call.emit({ percent: 40 })
      await new Promise((resolve) => call.signal.addEventListener('abort', resolve))
    },
    { durable: true },
  )
  const token = await work.enqueue('long')
  for (let text = ''; !text.includes('40');) text = (await ask(peer, `/jobs/${token}?progress=true`)).text
  t.strictSame((await ask(peer, `/jobs/${token}`)).json, { token, done: false, durable: true })
  t.match(await ask(peer, `/jobs/${token}`, { method: 'DELETE' }), { status: 204 })
  await t.rejects(work.outcome(token), { code: 'ERR_ABORTED' })
  t.match(await ask(peer, `/jobs/${token}`, { method: 'DELETE' }), { status: 404 })
})

t.test('durable requests with the same idempotency key create one job, even without a worker', async (t) => {
  const { peer, work } = await queued(t)
  const headers = { 'x-telepathine-durable': 'true', 'idempotency-key': 'k' }
  const one = await ask(peer, '/jobs/later', post(1, headers))
  const two = await ask(peer, '/jobs/later', post(1, headers))
  t.equal(one.headers['location'], two.headers['location'])
  t.match(await ask(peer, one.headers['location'] as string), { status: 202, json: { done: false } })
  t.match((await ask(peer, '/queues')).json, [{ name: 'later', waiting: 1, delayed: 0, running: 0, dead: 0 }])
  work.serve('later', (n: number) => n + 1, { durable: true })
  t.equal(await work.outcome((one.json as { token: string }).token), 2)
})

t.test('dead letters can be listed and retried', async (t) => {
  const { peer, work } = await queued(t)
  let isWell = false
  work.serve(
    'ill',
    () => {
      if (!isWell) throw new RangeError('ill')
      return 'well'
    },
    { durable: true },
  )
  const { json } = await ask(peer, '/jobs/ill', post('input', { 'x-telepathine-attempts': '1' }))
  const { token } = json as { token: string }
  await t.rejects(work.outcome(token))
  t.match(await ask(peer, `/jobs/${token}`), { status: 500, json: { error: { code: 'ERR_HANDLER', message: 'ill' } } })
  t.match((await ask(peer, '/queues/ill')).json, [{ token, input: 'input', attempts: 1, error: { message: 'ill' } }])
  const letters = (await ask(peer, '/queues/ill?preview=5')).json as object[]
  t.strictSame(
    letters.map((letter) => ({ ...letter, error: 0, enqueuedAt: 0 })),
    [
      {
        token,
        name: 'ill',
        isLarge: false,
        from: peer.name,
        enqueuedAt: 0,
        attempts: 1,
        input: '"inp…',
        error: 0,
      },
    ],
  )
  t.match(await ask(peer, '/queues/ill?preview=x'), { status: 400, json: { error: { message: /preview/ } } })
  isWell = true
  t.match(await ask(peer, `/retries/${token}`, { method: 'POST' }), { status: 204 })
  t.equal(await work.outcome(token), 'well')
  t.match(await ask(peer, `/retries/${token}`, { method: 'POST' }), { status: 404 })
  t.match(await ask(peer, `/jobs/${token}`, { method: 'DELETE' }), { status: 404 })
})

t.test('headers for durability, delay or attempts create a job, even without Prefer: respond-async', async (t) => {
  const { peer, work } = await queued(t)
  work.serve('job', (n: number) => n + 1, { durable: true })
  const delay = { 'x-telepathine-delay-ms': '3600000' }
  const waits = [{ 'x-telepathine-durable': 'true', ...delay }, delay, { 'x-telepathine-attempts': '1', ...delay }]
  for (const headers of waits) {
    const answer = await ask(peer, '/jobs/job', { method: 'POST', json: 1, headers })
    t.match(answer, { status: 202, json: { done: false, durable: true }, headers: { location: /^\/jobs\// } })
    t.match(await ask(peer, answer.headers['location'] ?? ''), { status: 202 })
  }
  t.match((await ask(peer, '/queues')).json, [{ name: 'job', delayed: waits.length }])
  const now = { 'x-telepathine-durable': 'false' }
  t.match(await ask(peer, '/jobs/job', { method: 'POST', json: 1, headers: now }), { status: 200, json: 2 })
  const later = await ask(peer, '/jobs/job', post(1, now))
  t.strictSame(Object.keys(later.json as object), ['token', 'done'], 'not stored')
  const chosen = await ask(peer, '/jobs/job', post(1, { 'x-telepathine-target': peer.name }))
  t.strictSame(Object.keys(chosen.json as object), ['token', 'done'], 'not stored, because it names a worker')
})

t.test('an unknown or expired job ID returns 404', async (t) => {
  const { peer, work } = await queued(t, {}, { keep: 1_000 })
  const token = await work.enqueue('job', 1)
  t.match(await ask(peer, `/jobs/${token}`), { status: 202 })
  const mistyped = token.slice(0, -1) + (token.endsWith('x') ? 'y' : 'x')
  t.match(await ask(peer, `/jobs/${mistyped}`), { status: 404, json: { error: { code: 'ERR_KEY' } } })
  t.match(await ask(peer, `/jobs/${token.slice(1)}`), { status: 404 })
  work.serve('job', (n: number) => n, { durable: true })
  await work.outcome(token)
  t.match(await ask(peer, `/jobs/${token}`), { status: 200, json: 1 })
  // Expired results are removed only when the queue is written to, so keep running other jobs.
  for (let status = 200; status !== 404;) {
    await work.outcome(await work.enqueue('job', 2))
    status = (await ask(peer, `/jobs/${token}`)).status
    if (status !== 200 && status !== 404) t.fail(String(status))
  }
})

t.test('a durable request returns 400 if its headers are invalid or the peer has no queue', async (t) => {
  const { peer } = await queued(t)
  for (const [header, value] of [
    ['x-telepathine-delay-ms', '-1'],
    ['x-telepathine-attempts', '0'],
  ] as const) {
    const headers = { 'x-telepathine-durable': 'true', [header]: value }
    const answer = await ask(peer, '/jobs/x', post(1, headers))
    t.match(answer, { status: 400, json: { error: { code: 'ERR_OPTION' } } }, header)
  }
  const bare = await served(t)
  t.match(await ask(bare, '/jobs/x', post(1, { 'x-telepathine-durable': 'true' })), {
    status: 400,
    json: { error: { code: 'ERR_OPTION', message: /openQueue/ } },
  })
  t.strictSame((await ask(bare, '/queues')).json, [])
})
