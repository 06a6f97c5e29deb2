import t from 'tap'
import { DispatchCheck, type DispatcherGauges } from '../../../simulation/checks/dispatch.js'

const gauges: DispatcherGauges = {
  pending: 0,
  waiting: 0,
  maxPending: 10,
  inflight: 0,
  maxInflight: 10,
  heldBytes: 0,
  maxHeldBytes: 10,
}

function harness() {
  const found: string[] = []
  const time = { nowMs: 0 }
  const report = (invariant: string): void => void found.push(invariant)
  const check = new DispatchCheck({ report, nowMs: () => time.nowMs })
  const made = (id: number, idempotent = false): void => check.recordCall({ id, caller: 'a', idempotent, dueMs: 100 })
  return { check, found, time, made }
}

t.test('no violation is reported if each call has one correct outcome, even after an idempotent retry', async (t) => {
  const { check, found, time, made } = harness()
  made(1)
  check.recordExecution(1, 'b')
  check.checkDispatcher('a', { ...gauges, pending: 1 })
  check.recordOutcome(1, { value: 1 })
  made(2, true)
  for (const worker of ['b', 'c', 'd']) check.recordExecution(2, worker)
  check.recordOutcome(2, { code: 'ERR_PEER_LOST', maybeExecuted: true })
  made(3)
  check.recordOutcome(3, { code: 'ERR_BUSY', maybeExecuted: false })
  made(4)
  check.recordStall('a', 500)
  time.nowMs = 510
  check.recordOutcome(4, { code: 'ERR_TIMEOUT', maybeExecuted: true })
  made(6, true)
  check.recordExecution(6, 'b')
  check.recordOutcome(6, { code: 'ERR_BUSY', maybeExecuted: false })
  made(5)
  check.abandonCalls('a')
  check.checkDispatcher('a', gauges)
  check.checkIdle('a', gauges)
  t.strictSame(found, [])
  t.equal(check.settledCount, 5)
})

t.test('a call that settles twice, or an incorrect count of pending calls, is a violation', async (t) => {
  const { check, found, made } = harness()
  made(1)
  check.recordExecution(1, 'b')
  check.recordOutcome(1, { value: 1 })
  check.recordOutcome(1, { code: 'ERR_TIMEOUT', maybeExecuted: true })
  t.strictSame(found, ['one outcome'])
  made(2)
  check.checkDispatcher('a', gauges)
  t.strictSame(found, ['one outcome', 'one outcome'])
})

t.test('running a call twice, or an idempotent call too many times, is a violation', async (t) => {
  const { check, found, made } = harness()
  made(1)
  check.recordExecution(1, 'b')
  check.recordExecution(1, 'c')
  made(2, true)
  for (const worker of ['b', 'c', 'd', 'e']) check.recordExecution(2, worker)
  t.strictSame(found, ['begun once unless idempotent', 'begun once unless idempotent'])
})

t.test('a result from another call, or from a call that never ran, is a violation', async (t) => {
  const { check, found, made } = harness()
  made(1)
  made(2)
  check.recordExecution(1, 'b')
  check.recordOutcome(1, { value: 2 })
  check.recordOutcome(2, { value: 2 })
  check.recordExecution(3, 'b')
  t.strictSame(found, ['results are true', 'results are true', 'nothing made up'])
})

t.test('reporting maybeExecuted: false for a call that ran is a violation', async (t) => {
  const { check, found, made } = harness()
  made(1)
  check.recordExecution(1, 'b')
  check.recordOutcome(1, { code: 'ERR_BUSY', maybeExecuted: false })
  made(2)
  check.recordOutcome(2, { code: 'ERR_PEER_LOST', maybeExecuted: false })
  check.recordExecution(2, 'b')
  t.strictSame(found, ['errors are true', 'errors are true'])
})

t.test('a call that settles after its deadline, or never settles, is a violation', async (t) => {
  const { check, found, time, made } = harness()
  made(1)
  made(2)
  time.nowMs = 130
  check.recordOutcome(1, { code: 'ERR_TIMEOUT', maybeExecuted: true })
  check.checkDispatcher('a', { ...gauges, pending: 0 })
  t.strictSame(found, ['settled by its deadline', 'settled by its deadline'])
})

t.test('exceeding a limit, or leaving calls in flight at the end, is a violation', async (t) => {
  const { check, found } = harness()
  check.checkDispatcher('a', { ...gauges, inflight: 11 })
  check.checkDispatcher('a', { ...gauges, heldBytes: -1 })
  check.checkIdle('a', { ...gauges, inflight: 1 })
  t.strictSame(found, ['queues are bounded', 'queues are bounded', 'nothing is left'])
})
