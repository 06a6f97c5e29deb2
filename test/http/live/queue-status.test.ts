import t from 'tap'
import type { QueuePoller } from '../../../lib/http/queue-poller.js'
import { QueueStatus } from '../../../lib/http/live/queue-status.js'
import type { QueueOverview } from '../../../lib/work/index.js'

/** Creates a `QueueStatus` with a fake poller. `update` sets the poller's next response and refreshes the status. */
function made() {
  const next: { answer: ReturnType<QueuePoller<QueueOverview>['query']> } = { answer: undefined }
  let now = 1_000
  const status = new QueueStatus({ query: () => next.answer } as QueuePoller<QueueOverview>, () => now++)
  const update = async (answer: Promise<QueueOverview[] | undefined> | undefined): Promise<void> => {
    next.answer = answer
    status.update()
    await answer
    await new Promise((resolve) => setImmediate(resolve))
  }
  return { status, update }
}

const info: QueueOverview = {
  name: 'a',
  waiting: 2,
  delayed: undefined,
  running: 1,
  dead: undefined,
  workers: ['w:1', 'w:2'],
  isUnserved: false,
  oldestDueAt: undefined,
  atLeast: ['waiting'],
}
const row = {
  key: 'a',
  waiting: 2,
  delayed: null,
  running: 1,
  dead: null,
  unreadable: 0,
  isPaused: false,
  perSecond: null,
  concurrency: null,
  groupConcurrency: null,
  otherQueues: '',
  workerCount: 2,
  workerNames: 'w:1, w:2',
  isUnserved: false,
  oldestDueAt: null,
  atLeast: 'waiting',
}

t.test("the queue table shows the engine's latest job counts, and null for unreported counts", async (t) => {
  const { status, update } = made()
  await update(undefined)
  t.strictSame([status.rows, status.state], [[], null])
  await update(Promise.resolve([info]))
  t.strictSame([status.rows, status.state], [[row], { silentSince: null, more: 0 }])
  const { state } = status
  await update(Promise.resolve([{ ...info, waiting: 3 }]))
  t.strictSame(status.rows, [{ ...row, waiting: 3 }])
  t.equal(status.state, state, 'the same object without a change')
})

t.test('while the queue engine is unresponsive, the last job counts are kept and silentSince is set', async (t) => {
  const { status, update } = made()
  await update(Promise.resolve([info]))
  await update(Promise.resolve(undefined))
  t.strictSame([status.rows, status.state], [[row], { silentSince: 1_000, more: 0 }])
  const { state } = status
  await update(Promise.resolve(undefined))
  t.equal(status.state, state, 'since the first missing response')
  await update(Promise.resolve([]))
  t.strictSame([status.rows, status.state], [[], { silentSince: null, more: 0 }])
})

t.test('the queue table is empty once the queue is removed, even if an earlier query responds late', async (t) => {
  const { status, update } = made()
  let answer = (_: QueueOverview[]): void => undefined
  void update(new Promise((resolve) => (answer = resolve)))
  t.strictSame(status.state, { silentSince: null, more: 0 }, 'the engine has not responded yet')
  await update(undefined)
  answer([info])
  await new Promise((resolve) => setImmediate(resolve))
  t.strictSame([status.rows, status.state], [[], null])
})

t.test('the queue table lists at most 1,000 job names, and reports how many more there are', async (t) => {
  const { status, update } = made()
  await update(
    Promise.resolve(
      Array.from({ length: 1_234 }, (_, i) => ({ ...info, name: `job ${i}`, dead: i === 1_233 ? 1 : 0 })),
    ),
  )
  t.equal(status.rows.length, 1_000)
  t.ok(
    status.rows.some(({ dead }) => dead === 1),
    'a name with dead letters keeps its row',
  )
  t.strictSame(status.state, { silentSince: null, more: 234 })
})
