import t from 'tap'
import { captureWarnings } from '../fixtures/warnings.js'
import { ask, type Question, served } from './fixtures/ask.js'
import { queued } from './fixtures/queued.js'

type Headers = Readonly<Record<string, string>>

/** Sends a request such as `PUT /state/a`. PUT and POST requests have a JSON body. */
function send(peer: { port: number }, line: string, headers: Headers = {}, json: unknown = 1) {
  const [method = '', path = ''] = line.split(' ')
  const question: Question = { method, headers, ...(method.startsWith('P') && { json }) }
  return ask(peer, path, question)
}

/** Adds the `X-Telepathine-` prefix to header names. */
const own = (headers: Headers): Headers =>
  Object.fromEntries(Object.entries(headers).map(([name, value]) => [`x-telepathine-${name}`, value]))
const rejection = (message: RegExp) => ({ status: 400, json: { error: { code: /^ERR_(OPTION|VALUE|KEY)$/, message } } })
const later = { prefer: 'respond-async' }

t.test('an invalid, unknown, repeated or ineffective parameter is rejected without side effects', async (t) => {
  const { peer } = await queued(t)
  const map = peer.map('m')
  peer.set('a', 'old')
  map.set('a', 'old')
  const now = Date.now()
  const cases: readonly (readonly [line: string, message: RegExp, headers?: Headers, json?: unknown])[] = [
    ['PUT /state/a?expiresAt=60000', /^expiresAt must be unix time in milliseconds, got 60000;/],
    [`PUT /maps/m/a?expiresAt=${Math.round(now / 1_000)}`, /^expiresAt must be unix time in milliseconds, got \d{10};/],
    ['PUT /maps/new/a?expiresAt=', /^expiresAt must be unix time in milliseconds, got "";/],
    ['PUT /state/a?ttl=60', /^PUT \/state\/:key\* has no query parameter "ttl": it accepts expiresAt, peer$/],
    [`PUT /state/a?expiresAt=${now}&expiresAt=1`, /^query parameter expiresAt must be specified once, .* "1"$/],
    ['DELETE /maps/m/a?peer=127.0.0.1:1', /has no query parameter "peer": remove it$/],
    ['GET /state?peer=', /^peer must be omitted or non-empty, got ""$/],
    ['GET /state/a', /does not support the header "x-telepathine-target": remove it$/, own({ target: 'b:1' })],
    ['PUT /state/a', /^If-None-Match must be a bare \*, .* got "true"$/, { 'if-none-match': 'true' }],
    ['PUT /state/a', /^If-None-Match must be a bare \*/, { 'if-none-match': '"*"' }],
    ['PUT /maps/m/a', /does not support the header "if-none-match"/, { 'if-none-match': '*' }],
    ['DELETE /maps/m/a', /does not support the header "if-match"/, { 'if-match': '"1-1"' }],
    ['POST /counters/c', /does not support the header "idempotency-key"/, { 'idempotency-key': 'k' }],
    ['POST /events/e', /does not support the header "idempotency-key"/, { 'idempotency-key': 'k' }],
    ['POST /schedules/s', /does not support the header "idempotency-key"/, { 'idempotency-key': 'k' }],
    ['POST /counters/c', /^the body must be a number, got null$/, {}, null],
    [`POST /events/e?durationMS=${now}`, /^durationMS must be a duration in whole milliseconds from 0 to \d+, got/],
    ['POST /events/e?newcomers=0', /^newcomers must be true or false, got "0"$/],
    ['GET /events?listen=a', /has no query parameter "listen": it accepts hear, know$/],
    ['GET /events?hear=a&hear=', /^hear must be a pattern of 1 to 1024 characters/],
    [`GET /events?${'know=a&'.repeat(17)}`, /^know must have at most 16 patterns$/],
    ['GET /queues?overview', /^overview must be true or false, got ""$/],
    ['GET /jobs/x?progress=1', /^progress must be true or false, got "1"$/],
    ['GET /queues/a?state=waiting&bounded=yes', /^bounded must be true or false, got "yes"$/],
    ['GET /queues/a?limit=5', /^limit has no effect without state: add state=dead/],
    ['GET /queues/a?from=5', /^from has no effect without state/],
    ['GET /queues/a?state=finished&order=oldest', /^order has no effect with state=finished/],
    ['POST /retries', /^unknown option before: known options are name$/, {}, { name: 'a', before: now }],
    ['POST /retries?token=x', /no query parameter "token": remove it; the body accepts name$/, {}, { name: 'a' }],
    ['POST /discards?token=x', /the body accepts name, before, dryRun$/, {}, { name: 'a' }],
    ['POST /discards', /^options must be an object, got "a"/, {}, 'a'],
  ]
  for (const [line, message, headers, json] of cases) {
    t.match(await send(peer, line, headers, json), rejection(message), line)
  }
  t.strictSame([peer.get('a'), map.get('a'), peer.counter('c').value], ['old', 'old', 0])
})

t.test('a task with invalid or conflicting headers is rejected before it runs, without a warning', async (t) => {
  const { peer, work } = await queued(t)
  let runs = 0
  work.serve('job', () => runs++, { durable: true, tags: ['gpu'] })
  const cases: readonly (readonly [headers: Headers, message: RegExp, query?: string])[] = [
    [own({ durable: '1' }), /^X-Telepathine-Durable must be true or false, got "1"$/],
    [own({ idempotent: 'yes' }), /^X-Telepathine-Idempotent must be true or false, got "yes"$/],
    [own({ 'timeout-ms': '5s' }), /^X-Telepathine-Timeout-Ms must be a duration in whole milliseconds .* got "5s"$/],
    [own({ 'timeout-ms': String(Date.now()) }), /^X-Telepathine-Timeout-Ms must be a duration/],
    [own({ 'delay-ms': '' }), /^X-Telepathine-Delay-Ms must be a duration .* got ""$/],
    [own({ target: '' }), /^X-Telepathine-Target must be omitted or non-empty/],
    [own({ tags: ',' }), /^X-Telepathine-Tags must be omitted or a comma-separated list of tags, got ","$/],
    [own({ delay: '5' }), /header "x-telepathine-delay": remove it, or use one of .*X-Telepathine-Delay-Ms/],
    [own({ durable: 'true', target: peer.name }), /Durable: true enqueues the task, but X-Telepathine-Target requires/],
    [{ ...later, ...own({ 'delay-ms': '5', tags: 'gpu' }) }, /Delay-Ms enqueues the task, but X-Telepathine-Tags/],
    [own({ durable: 'false', attempts: '2' }), /Attempts enqueues the task, but X-Telepathine-Durable: false/],
    [own({ durable: 'true', 'timeout-ms': '5' }), /^X-Telepathine-Timeout-Ms has no effect on a task that is enqueued/],
    [{ ...later, ...own({ 'timeout-ms': '5' }) }, /^X-Telepathine-Timeout-Ms has no effect/],
    [{ ...later, ...own({ select: 'all', idempotent: 'true' }) }, /^X-Telepathine-Idempotent has no effect with/],
    [{ ...later, ...own({ durable: 'false' }), 'idempotency-key': 'k'.repeat(201) }, /key must be .* 200 bytes/],
    [{}, /has no query parameter "durable": use the X-Telepathine-Durable header$/, '?durable=true'],
    [{}, /has no query parameter "delay": use the X-Telepathine-Delay-Ms header$/, '?delay=5000'],
  ]
  const warnings = await captureWarnings(async () => {
    for (const [headers, message, query = ''] of cases) {
      t.match(await send(peer, `POST /jobs/job${query}`, headers), rejection(message), JSON.stringify(headers) + query)
    }
  })
  t.strictSame([warnings, runs, await work.queues()], [[], 0, []])
})

t.test('parameters that browsers, monitoring, proxies and webhooks add are accepted', async (t) => {
  const { peer, work } = await queued(t)
  work.serve('job', (n: number) => n, { tags: ['gpu'] })
  const durable = own({ durable: 'TRUE', idempotent: 'true' })
  const token = await work.enqueue('stored')
  const cases: readonly (readonly [line: string, status: number, headers?: Headers])[] = [
    ...['', 'plain', 'healthz', 'metrics', 'openapi.json'].map(
      (page) => [`GET /${page}?utm_source=a&utm_source=b&code=c`, 200, own({ probe: '1' })] as const,
    ),
    ['GET /dashboard/missing.js?v=2', 404],
    ['GET /peers?_=1700000000000&token=abc', 200, { traceparent: '00-1-2-01', 'if-none-match': 'W/"1"' }],
    ['PUT /state/a?', 204, { 'idempotency-key': 'k', 'if-none-match': '*' }],
    ['POST /jobs/job?shop=a&hmac=b&key=c', 200, { ...own({ tags: 'gpu,' }), prefer: 'wait=5' }],
    ['POST /jobs/stored', 202, durable],
    [`GET /jobs/${token}?progress=True`, 202, durable],
    [`GET /jobs/${token}/status`, 200, durable],
    [`DELETE /jobs/${token}`, 204, durable],
  ]
  for (const [line, status, headers] of cases) t.equal((await send(peer, line, headers)).status, status, line)
  const events = await ask(peer, '/events?hear=a&hear=b&lastEventId=&evs_preamble=2056', { method: 'HEAD' })
  t.equal(events.status, 200)
})

t.test('authentication comes before validation, and errors omit values that can be secret', async (t) => {
  const token = 'a-long-secret'
  const peer = await served(t, { http: { token } })
  const line = `PUT /state/a?password=${token}`
  t.equal((await send(peer, line)).status, 401)
  const authorization = `Bearer ${token}`
  for (const { status, text } of [
    await send(peer, line, { authorization }),
    await send(peer, 'PUT /state/a', { authorization, ...own({ token }) }),
    await send(peer, 'POST /jobs/a', { authorization, ...own({ durable: token }) }),
  ]) {
    t.equal(status, 400)
    t.notMatch(text, token)
  }
})

t.test('the OpenAPI document describes the values that are accepted', async (t) => {
  const { json } = await ask(await served(t), '/openapi.json')
  t.match(json, {
    paths: {
      '/queues': { get: { parameters: [{ name: 'overview', in: 'query', schema: { type: 'boolean' } }] } },
      '/retries': {
        post: { requestBody: { content: { 'application/json': { schema: { additionalProperties: false } } } } },
      },
    },
  })
})
