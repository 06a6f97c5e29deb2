import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { RejectionReason } from '../../../lib/work/wire/frame.js'
import {
  type AttemptFailure,
  type AttemptHistory,
  backoffMs,
  decideRetry,
  RetryBudget,
} from '../../../lib/work/client/retry.js'

const newHistory = (idempotent = false): AttemptHistory => ({
  idempotent,
  hasOutput: false,
  busyRetries: 0,
  reroutes: 0,
  lostAttempts: 0,
})
const refused = (why: RejectionReason): AttemptFailure => ({ kind: 'refused', why, retryAfterMs: 1 })

t.test('retries a call on other workers up to twice when workers reject it as busy', async (t) => {
  const history = newHistory()
  const steps = [1, 2, 3].map(() => decideRetry(refused(RejectionReason.busy), history, new RetryBudget()))
  t.strictSame(steps, ['elsewhere', 'elsewhere', 'settle'])
})

t.test('a call that never started is retried a limited number of times, even if it is not idempotent', async (t) => {
  for (const failure of [
    refused(RejectionReason.draining),
    refused(RejectionReason.unknown),
    { kind: 'unsent' } as const,
  ]) {
    const history = newHistory()
    t.equal(decideRetry(failure, history, new RetryBudget()), 'elsewhere')
    for (let i = 0; i < 15; i++) decideRetry(failure, history, new RetryBudget())
    t.equal(decideRetry(failure, history, new RetryBudget()), 'settle')
  }
})

t.test('an idempotent call with no output yet gets up to three attempts if its workers are lost', async (t) => {
  const budget = new RetryBudget()
  const lost = { kind: 'lost' } as const
  t.equal(decideRetry(lost, newHistory(), budget), 'settle')
  const history = newHistory(true)
  t.strictSame(
    [1, 2, 3].map(() => decideRetry(lost, history, budget)),
    ['later', 'later', 'settle'],
  )
  t.equal(decideRetry(lost, { ...newHistory(true), hasOutput: true }, budget), 'settle')
})

t.test('does not retry after a permanent rejection, such as a denied or malformed call', async (t) => {
  for (const why of [
    RejectionReason.denied,
    RejectionReason.keyReused,
    RejectionReason.tooLarge,
    RejectionReason.malformed,
    RejectionReason.expired,
  ]) {
    t.equal(decideRetry(refused(why), newHistory(true), new RetryBudget()), 'settle')
  }
})

t.test('the retry budget allows retries for 20% of calls, and none while most workers are busy', async (t) => {
  const budget = new RetryBudget()
  for (let i = 0; i < 100; i++) budget.trySpend()
  t.notOk(budget.trySpend(), 'spent')
  let retries = 0
  for (let i = 0; i < 1_000; i++) {
    budget.recordCall()
    budget.recordResponse('other')
    if (budget.trySpend()) retries++
  }
  t.ok(retries >= 195 && retries <= 200, String(retries))
  for (let i = 0; i < 1_000; i++) budget.recordCall()
  for (let i = 0; i < 60; i++) budget.recordResponse('busy')
  t.notOk(budget.trySpend(), 'most workers are busy')
  for (let i = 0; i < 60; i++) budget.recordResponse('other')
  t.ok(budget.trySpend())
})

t.test('the retry delay is random, up to 50 ms for the first retry and up to 100 ms for the second', async (t) => {
  const random = seededRandom(1)
  for (const [losses, mostMs] of [
    [1, 50],
    [2, 100],
  ] as const) {
    const pauses = Array.from({ length: 500 }, () => backoffMs(losses, random))
    t.ok(Math.min(...pauses) < mostMs / 10 && Math.max(...pauses) > mostMs * 0.9 && Math.max(...pauses) <= mostMs)
  }
})
