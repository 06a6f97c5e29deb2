import t from 'tap'
import type { ErrorCode } from '../../lib/common/errors.js'
import { TelepathineError } from '../../lib/index.js'
import { toNonRetryableError, toHTTPError, HTTPError } from '../../lib/http/errors.js'
import { CallError, RemoteError } from '../../lib/work/errors.js'

const remote = (code?: string) => {
  return new RemoteError({ name: 'RangeError', message: 'no', code, data: { a: 1 }, stack: undefined }, 'b:1')
}

const statuses: readonly (readonly [ErrorCode, number])[] = [
  ['ERR_PORT', 400],
  ['ERR_ADDRESS', 400],
  ['ERR_KEY', 400],
  ['ERR_VALUE', 400],
  ['ERR_OPTION', 400],
  ['ERR_DENIED', 403],
  ['ERR_NO_WORKER', 404],
  ['ERR_KEY_REUSED', 409],
  ['ERR_TOO_LARGE', 413],
  ['ERR_BUSY', 429],
  ['ERR_ABORTED', 499],
  ['ERR_HANDLER', 500],
  ['ERR_PEER_LOST', 502],
  ['ERR_OVERLOAD', 503],
  ['ERR_STOPPED', 503],
  ['ERR_DRAINING', 503],
  ['ERR_TIMEOUT', 504],
]

for (const [code, status] of statuses) {
  t.test(`${code} maps to status ${status}`, async (t) => {
    const refusal = toHTTPError(new TelepathineError(code, 'so it is'))
    t.match(refusal, { status, code, message: 'so it is' })
    t.equal('retry-after' in refusal.headers, [429, 503].includes(status), 'only temporary errors have Retry-After')
    t.strictSame(refusal.body, { code, message: 'so it is' })
  })
}

t.test('the response contains the error that a handler threw', async (t) => {
  const cause = remote('E_A')
  const refusal = toHTTPError(new CallError('ERR_HANDLER', 'x', { peer: 'b:1', maybeExecuted: true, cause }))
  t.equal(refusal.status, 500)
  t.strictSame(refusal.body, {
    code: 'ERR_HANDLER',
    message: 'no',
    peer: 'b:1',
    name: 'RangeError',
    cause: 'E_A',
    data: { a: 1 },
  })
})

t.test('ERR_VALUE from a handler maps to status 422', async (t) => {
  const refusal = toHTTPError(new CallError('ERR_HANDLER', 'x', { peer: 'b:1', cause: remote('ERR_VALUE') }))
  t.match(refusal, { status: 422, code: 'ERR_HANDLER', message: 'no' })
})

t.test('the response names a worker that was lost, and has a Retry-After header if the worker is busy', async (t) => {
  const lost = toHTTPError(new CallError('ERR_PEER_LOST', 'gone', { peer: 'b:1', maybeExecuted: true }))
  t.match(lost, { status: 502, body: { peer: 'b:1', maybeExecuted: true } })
  t.strictSame(toHTTPError(new CallError('ERR_BUSY', 'x', { retryAfterMs: 2_500 })).headers, { 'retry-after': '3' })
})

t.test('errors without a code map to 500 without details, and HTTP errors pass through', async (t) => {
  t.match(toHTTPError(new Error('secret')), { status: 500, code: 'ERR_INTERNAL', message: /^internal error/ })
  t.match(toHTTPError('nothing'), { status: 500 })
  const refusal = new HTTPError(418, 'X', 'y')
  t.equal(toHTTPError(refusal), refusal)
})

t.test('a call that may have executed returns 502, so that clients do not retry it', async (t) => {
  for (const code of ['ERR_STOPPED', 'ERR_DRAINING', 'ERR_OVERLOAD', 'ERR_BUSY', 'ERR_NO_WORKER'] as const) {
    const { status, headers, body } = toHTTPError(new CallError(code, 'x', { maybeExecuted: true }))
    t.strictSame([status, headers, body], [502, {}, { code, message: 'x', maybeExecuted: true }])
  }
})

t.test('ERR_QUEUE maps to 503 only if the operation certainly did not execute, and to 502 otherwise', async (t) => {
  const unsent = Object.assign(new TelepathineError('ERR_QUEUE', 'x'), { maybeExecuted: false })
  t.equal(toHTTPError(unsent).status, 503)
  t.match(toHTTPError(new TelepathineError('ERR_QUEUE', 'x')), { status: 502, code: 'ERR_QUEUE' })
  t.match(toNonRetryableError(unsent), { status: 502, code: 'ERR_QUEUE' })
})
