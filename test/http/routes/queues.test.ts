import t from 'tap'
import { Queue } from '../../../lib/queue/queue.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { long } from '../../fixtures/long.js'
import { until } from '../../fixtures/until.js'
import { ManualEngine } from '../../queue/fixtures/manual.js'
import { ask, served } from '../fixtures/ask.js'
import { queued } from '../fixtures/queued.js'

const token = 'long-secret'
const headers = { authorization: `Bearer ${token}` }

t.test('jobs are listed by name and state, with pagination', async (t) => {
  const { peer, work } = await queued(t, { http: { token } })
  const list = async (query: string) => (await ask(peer, `/queues/a/b?${query}`, { headers })).json
  const tokens = [await work.enqueue('a/b', 1, { key: 'k' }), await work.enqueue('a/b'), await work.enqueue('a/b')]
  const later = await work.enqueue('a/b', 4, { delay: 3_600_000 })
  const first = (await list('state=waiting&limit=2')) as { next: string }
  t.match(first, { jobs: [{ token: tokens[0], key: 'k', from: peer.name }, { token: tokens[1] }], next: /^[\d-]+$/ })
  const last = (await list(`state=waiting&limit=2&from=${first.next}`)) as { jobs: object[] }
  t.match(last, { jobs: [{ token: tokens[2] }] })
  t.notOk('next' in last)
  t.match(await list('state=delayed'), { jobs: [{ token: later, dueAt: Number }] })
  t.match(await ask(peer, '/queues/a/b?state=waiting'), { status: 401 }, 'keys and progress need the token')
  for (const [query, message] of [
    ['state=done', /^state must be waiting, delayed, running, dead, finished, got "done"$/],
    ['state=dead&limit=0', /^limit must be an integer from 1 to 1000, got "0"$/],
    ['state=dead&from=[]', /^option from must be the next cursor from a previous page of dead jobs, got "\[\]"$/],
  ] as const)
    t.match(await list(query), { error: { code: 'ERR_OPTION', message } })
})

t.test('a running job is listed with its progress and can be cancelled', async (t) => {
  const { peer, work } = await queued(t)
  const begun = new Promise<void>((begin) => {
    work.serve(
      'long',
      async (_, call) => {
        await call.emit({ percent: 40 })
        begin()
        await new Promise((resolve) => call.signal.addEventListener('abort', resolve))
      },
      { durable: true },
    )
  })
  const running = await work.enqueue('long')
  await begun
  const { json } = await ask(peer, '/queues/long?state=running')
  t.match(json, { jobs: [{ token: running, progress: { percent: 40 } }] })
  const waiting = await work.enqueue('later', 1, { delay: 3_600_000 })
  for (const each of [running, waiting]) {
    t.match(await ask(peer, `/jobs/${each}`, { method: 'DELETE' }), { status: 204 })
    await t.rejects(work.outcome(each), { code: 'ERR_ABORTED' })
  }
  const again = await ask(peer, `/jobs/${running}`, { method: 'DELETE' })
  t.match(again, { status: 404, json: { error: { code: 'ERR_KEY', message: /finished, is unknown/ } } })
})

t.test('a job name can be paused, resumed and rate-limited, even before it has jobs', async (t) => {
  const { peer, work } = await queued(t, { http: { token } })
  const change = (json: unknown) => ask(peer, '/queues/mail%2Fsend', { method: 'PUT', json, headers })
  const list = async () => (await ask(peer, '/queues', { headers })).json
  t.match(await ask(peer, '/queues/mail', { method: 'PUT', json: { isPaused: true } }), { status: 401 })
  t.match(await change({ isPaused: true, perSecond: 5 }), { status: 204 })
  const name = { name: 'mail/send', waiting: 0, delayed: 0, running: 0, dead: 0 }
  t.strictSame(await list(), [{ ...name, isPaused: true, perSecond: 5 }])
  work.serve('mail/send', () => 'sent', { durable: true })
  const sent = await work.enqueue('mail/send')
  t.match(await list(), [{ waiting: 1 }])
  t.match(await change({ isPaused: false }), { status: 204 })
  t.equal(await work.outcome(sent), 'sent')
  t.strictSame(await list(), [{ ...name, perSecond: 5 }], 'the limit is left as it was')
  t.match(await change({ perSecond: null }), { status: 204 })
  t.strictSame(await list(), [])
  for (const [json, message] of [
    [{ isPaused: 1, perSecond: 7 }, /^option isPaused must be true or false, got 1$/],
    [{ isPaused: true, perSecond: 0 }, /^option perSecond must be a number of at least 0.001, or Infinity .*, got 0$/],
    [{ paused: true }, /^unknown option paused: the nearest known is isPaused$/],
    [5, /must be an object, got 5: known options are isPaused, perSecond, concurrency, groupConcurrency$/],
    [{ isPaused: true, perSecond: 1, concurrency: 0 }, /^option concurrency must be an integer from 1 to /],
  ] as const)
    t.match(await change(json), { status: 400, json: { error: { code: 'ERR_OPTION', message } } })
  t.strictSame(await list(), [], 'a rejected change has no effect')
})

t.test('a group or key that is not ASCII is the same as in the library, in UTF-8 or Latin-1', async (t) => {
  const { peer, work } = await queued(t)
  await work.limit('hook', { groupConcurrency: 1 })
  for (const [name, encoding] of [
    ['müller', 'latin1'],
    ['müller', 'utf8'],
    ['東京', 'utf8'],
  ] as const) {
    const text = Buffer.from(name, encoding).toString('latin1')
    const send = (headers: object) =>
      ask(peer, '/jobs/hook', { method: 'POST', json: 1, headers: { 'x-telepathine-group': text, ...headers } })
    const token = await work.enqueue('hook', 1, { group: name, key: name })
    t.match(await send({ 'idempotency-key': text }), { json: { token } })
    t.match(await send({}), { status: 202 })
  }
  await new Promise((started) => work.serve('hook', () => new Promise(() => started(0)), { durable: true }))
  t.match(await work.queues(), [{ waiting: 3, running: 2 }])
})

t.test('concurrency limits can be set and removed, and apply to the group of an enqueued task', async (t) => {
  const { peer, work } = await queued(t)
  const change = (json: unknown) => ask(peer, '/queues/hook', { method: 'PUT', json })
  const send = (group: string, more = {}) =>
    ask(peer, '/jobs/hook', { method: 'POST', json: group, headers: { 'x-telepathine-group': group, ...more } })
  t.match(await change({ concurrency: 9, groupConcurrency: 1 }), { status: 204 })
  for (const group of ['a', 'a', 'b']) t.match(await send(group), { status: 202, json: { durable: true } })
  t.match(await send(''), { status: 400 })
  t.match(await send('a', { 'x-telepathine-durable': 'false' }), { status: 400 })
  const started: string[] = []
  work.serve('hook', (group: string) => new Promise(() => started.push(group)), { durable: true })
  await until(() => started.includes('b'))
  t.match((await ask(peer, '/queues')).json, [{ waiting: 1, running: 2, concurrency: 9, groupConcurrency: 1 }])
  t.match(await change({ groupConcurrency: null }), { status: 204 })
  await until(() => started.length === 3)
  t.match((await ask(peer, '/queues')).json, [{ concurrency: 9, groupConcurrency: undefined }])
})

t.test("a retrying job's error requires the token, and has no stack unless the worker stores stacks", async (t) => {
  const { peer, work } = await queued(t, { http: { token, private: false } })
  work.serve('hook', () => Promise.reject(new Error('status 429')), { durable: true })
  const job = await work.enqueue('hook', 1, { backoff: 3_600_000 })
  await until(async () => (await work.job(job))?.state === 'delayed')
  t.match(await ask(peer, `/jobs/${job}/status`), { status: 401 })
  const { json } = await ask(peer, `/jobs/${job}/status`, { headers })
  t.match(json, { state: 'delayed', error: { code: 'ERR_HANDLER', message: 'status 429', stack: undefined } })
})

t.test('an operation that the queue engine lacks returns 400 and names the engines that support it', async (t) => {
  const peer = await served(t)
  const noQueue = { status: 400, json: { error: { code: 'ERR_OPTION', message: /has no queue/ } } }
  t.match(await ask(peer, '/queues/x', { method: 'PUT', json: { isPaused: true } }), noQueue)
  t.match(await ask(peer, '/queues/x?state=waiting'), noQueue)
  const work = new Dispatcher(peer, { queue: new Queue('manual', new ManualEngine()) })
  t.teardown(() => work.stop({ grace: 0 }))
  const refused = (message: RegExp) => ({ status: 400, json: { error: { code: 'ERR_OPTION', message } } })
  for (const json of [{ isPaused: true }, { perSecond: 5 }]) {
    t.match(await ask(peer, '/queues/x', { method: 'PUT', json }), refused(/\(file:\) or on NATS JetStream \(nats:\)/))
  }
  t.match(await ask(peer, '/queues/x?state=waiting'), refused(/^state must be running, unless .* directory \(file:\)/))
  t.match(await ask(peer, '/queues/x?state=running'), { status: 200, json: { jobs: [] } })
})

t.test('with the preview parameter, listed jobs include their input, attempts, worker and error', async (t) => {
  const { peer, work } = await queued(t)
  const first = async (state: string) => {
    return ((await ask(peer, `/queues/a?state=${state}&preview=12`)).json as { jobs: object[] }).jobs[0]
  }
  const failing = await work.enqueue('a', { text: 'longer than the preview' }, { attempts: 1 })
  await work.enqueue('a', 'x'.repeat(20_000), { delay: 3_600_000 })
  t.match(await first('waiting'), { input: '{"text":"lo…', attempts: 0, attemptsMax: 1 })
  t.match(await first('delayed'), { input: undefined, isLarge: true })
  const fail = await new Promise<(error: Error) => void>((begun) => {
    work.serve('a', () => new Promise((_, reject) => begun(reject)), { durable: true })
  })
  t.match(await first('running'), { input: '{"text":"lo…', attempts: 1, worker: peer.name })
  fail(new Error('broken'))
  await t.rejects(work.outcome(failing))
  const error = { code: 'ERR_HANDLER', message: 'broken', stack: undefined }
  t.match(await first('dead'), { token: failing, attempts: 1, worker: peer.name, error })
})

long('POST /retries retries each dead letter of a job name once, even if it fails again', async (t) => {
  const { peer, work } = await queued(t)
  const runs = new Map<unknown, number>()
  work.serve(
    'a',
    (n) => {
      runs.set(n, (runs.get(n) ?? 0) + 1)
      throw new Error('broken')
    },
    { durable: true },
  )
  const tokens = await Promise.all(Array.from({ length: 230 }, (_, n) => work.enqueue('a', n, { attempts: 1 })))
  const failed = () => Promise.allSettled(tokens.map((token) => work.outcome(token)))
  await failed()
  const retry = (json: unknown) => ask(peer, '/retries', { method: 'POST', json })
  t.match(await retry({ name: 'a' }), { status: 200, json: { retried: 230 } })
  await failed()
  t.strictSame(new Set(runs.values()), new Set([2]))
  t.match(await retry({ name: 'other' }), { json: { retried: 0 } })
  for (const body of [{}, null, { name: 3 }])
    t.match(await retry(body), { status: 400, json: { error: { code: 'ERR_KEY' } } })
})

t.test('the job status and /discards routes require the token, and invalid requests discard nothing', async (t) => {
  const { peer, work } = await queued(t, { http: { token: 'long-secret' } })
  work.serve('mail', () => Promise.reject(new Error('no')), { durable: true })
  const tokens = await Promise.all(Array.from({ length: 101 }, (_, n) => work.enqueue('mail', n, { attempts: 1 })))
  await Promise.allSettled(tokens.map((token) => work.outcome(token)))
  const send = (path: string, body?: object, secret = 'long-secret') =>
    fetch(`http://${peer.name}${path}`, {
      headers: { authorization: `Bearer ${secret}`, 'content-type': 'application/json' },
      ...(body && { method: 'POST', body: JSON.stringify(body) }),
    })
  const [name, status] = ['mail', `/jobs/${tokens[7]}/status`]
  t.equal((await send(status, undefined, 'wrong')).status, 401)
  t.equal((await send('/discards', { name }, 'wrong')).status, 401)
  t.equal((await send(`/jobs/${'A'.repeat(24)}/status`)).status, 404)
  t.hasStrict(await (await send(status)).json(), {
    state: 'dead',
    input: 7,
    error: { message: 'no', stack: undefined },
  })
  for (const body of [
    {},
    { name, before: null },
    { name, before: '' },
    { name, befor: 2e12 },
    { name, dryRun: 'yes' },
  ]) {
    t.equal((await send('/discards', body)).status, 400)
  }
  t.equal((await send('/discards?before=2001-01-01', { name })).status, 400)
  const newest = await send('/queues/mail?order=newest')
  t.equal(newest.headers.get('x-telepathine-more'), 'true')
  t.match(await newest.json(), { 0: { input: 100 }, 99: { input: 1 }, length: 100 })
  t.strictSame(await (await send('/discards', { name })).json(), { count: 101, isCut: false })
})
