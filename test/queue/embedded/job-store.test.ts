import t from 'tap'
import type { HeldJob } from '../../../lib/queue/embedded/held-table.js'
import type { NewJob } from '../../../lib/queue/engine.js'
import { EmbeddedJobStore } from '../../../lib/queue/embedded/job-store.js'
import { UndoableTable } from '../fixtures/undoable.js'

/** Counts the rows that are read from the expiry index. */
class CountingTable extends UndoableTable {
  expiryReads = 0

  override getRange(range: Parameters<UndoableTable['getRange']>[0]): ReturnType<UndoableTable['getRange']> {
    const rows = [...super.getRange(range)]
    if (range.start[0] === 'fade') this.expiryReads += rows.length
    return rows
  }
}

const doJob = (jobStore: EmbeddedJobStore, token: string, now: number, keepMs: number): void => {
  jobStore.beginTransaction(now)
  jobStore.add({ token, service: 's', bytes: new Uint8Array(1), delayMs: 0, priority: 0, isKeyed: false }, now)
  for (const held of jobStore.take('s', 'me', 1)) jobStore.finish(held, new Uint8Array(1), now + keepMs)
  jobStore.flush()
}

t.test('removes expired outcomes without scanning the unexpired ones', (t) => {
  const table = new CountingTable()
  const jobStore = new EmbeddedJobStore(table)
  for (let now = 0; now < 100; now++) doJob(jobStore, `t${now}`, now, 1_000)
  table.expiryReads = 0
  doJob(jobStore, 'x', 500, 1_000)
  t.ok(table.expiryReads <= 1, `${table.expiryReads} read`)
  doJob(jobStore, 'y', 1_049, 1_000)
  t.equal(jobStore.outcome('t49'), undefined)
  t.ok(jobStore.outcome('t50'))
  t.ok(table.expiryReads <= 53, `${table.expiryReads} read`)
  t.end()
})

t.test("a retrying job's error is removed `keep` after its latest retry is due", (t) => {
  const table = new UndoableTable()
  const jobStore = new EmbeddedJobStore(table)
  jobStore.add({ token: 'job', service: 's', bytes: new Uint8Array(1), delayMs: 0, priority: 0, isKeyed: false }, 0)
  for (const delayMs of [0, 500_000])
    jobStore.requeue(jobStore.take('s', 'me', 1)[0]!, 2, delayMs, 0, { bytes: Buffer.from('no'), keepMs: 1_000 })
  jobStore.beginTransaction(500_999)
  t.ok(jobStore.lastError('job'))
  jobStore.beginTransaction(561_000)
  t.strictSame([jobStore.lastError('job'), ...table.getRange({ start: ['error'], end: ['errorV'] })], [undefined])
  t.end()
})

t.test('a failure is remembered for 30 days after its outcome has expired, and then removed', (t) => {
  const table = new UndoableTable()
  const jobStore = new EmbeddedJobStore(table)
  const job = { service: 'heir', bytes: new Uint8Array(1), delayMs: 0, priority: 0, isKeyed: false }
  const addDependent = (now: number): unknown => {
    jobStore.beginTransaction(now)
    return jobStore.add({ ...job, token: `heir${now}`, after: { tokens: ['failing'], expiresAt: Infinity } }, now)
  }
  doJob(jobStore, 'failing', 0, 1_000)
  t.equal(addDependent(30 * 86_400_000), 'stored')
  t.notOk(jobStore.has('failing'))
  t.strictSame(addDependent(30 * 86_400_000 + 61_000), { unknown: 'failing' })
  t.strictSame([...table.getRange({ start: ['failed'], end: ['failee'] })], [])
  t.end()
})

t.test('changes from a failed transaction do not leak into the next one', (t) => {
  const table = new UndoableTable()
  const jobStore = new EmbeddedJobStore(table)
  const before = table.copy()
  jobStore.beginTransaction(0)
  jobStore.add({ token: 'a', service: 's', bytes: new Uint8Array(1), delayMs: 0, priority: 0, isKeyed: false }, 0)
  table.restore(before)
  doJob(jobStore, 'b', 0, 1_000)
  t.strictSame(jobStore.depths(), [])
  t.end()
})

const job = (token: string): NewJob => ({
  token,
  service: 's',
  bytes: new Uint8Array(1),
  delayMs: 0,
  priority: 0,
  isKeyed: true,
})

/** Runs `step` in its own transaction. */
function inOne<T>(jobStore: EmbeddedJobStore, step: () => T, now = 0): T {
  jobStore.beginTransaction(now)
  const result = step()
  jobStore.flush()
  return result
}

t.test('jobs fetched in one batch can be finished, requeued or dead-lettered independently', (t) => {
  const jobStore = new EmbeddedJobStore(new UndoableTable())
  const tokens = Array.from({ length: 200 }, (_, i) => `t${String(i).padStart(3, '0')}`)
  inOne(jobStore, () => tokens.forEach((token) => jobStore.add(job(token), 0)))
  const taken = inOne(jobStore, () => jobStore.take('s', 'me', 200))
  t.strictSame(
    taken.map(({ token }) => token),
    tokens,
  )
  const [done, back, dead, ...kept] = taken as [HeldJob, HeldJob, HeldJob, ...HeldJob[]]
  inOne(jobStore, () => {
    t.ok(jobStore.finish(done, new Uint8Array(1), 1_000))
    t.notOk(jobStore.finish(done, new Uint8Array(1), 1_000), 'it is finished already')
  })
  inOne(jobStore, () => {
    t.ok(jobStore.requeue(back, 2, 0, 0))
    t.ok(jobStore.bury(dead, new Uint8Array(2)))
  })
  t.strictSame(jobStore.depths(), [{ service: 's', waiting: 1, delayed: 0, running: 197, dead: 1 }])
  inOne(jobStore, () => jobStore.removeProcess('me', 'counted', 0))
  t.strictSame(jobStore.queuedJobNames, new Set(['s']))
  t.notOk(
    inOne(jobStore, () => jobStore.finish(kept[0] as HeldJob, new Uint8Array(1), 1_000)),
    'the process has left',
  )
  t.strictSame(jobStore.depths(), [{ service: 's', waiting: 198, delayed: 0, running: 0, dead: 1 }])
  const again = inOne(jobStore, () => jobStore.take('s', 'you', 300))
  t.strictSame(
    again.map(({ token }) => token).toSorted(),
    [back, ...kept].map(({ token }) => token),
  )
  t.ok(again.every(({ attempt }) => attempt === 2))
  t.strictSame(
    [done, dead, back].map(({ token }) => jobStore.outcome(token)?.length),
    [1, 2, undefined],
  )
  t.end()
})

t.test('a job is requeued only once, even if its process is removed in the same transaction', (t) => {
  const jobStore = new EmbeddedJobStore(new UndoableTable())
  inOne(jobStore, () => ['a', 'b', 'c'].forEach((token) => jobStore.add(job(token), 0)))
  const [a, b] = inOne(jobStore, () => jobStore.take('s', 'me', 3)) as [HeldJob, HeldJob]
  inOne(jobStore, () => {
    jobStore.finish(a, new Uint8Array(1), 1_000)
    jobStore.requeue(b, 1, 0, 0)
    jobStore.removeProcess('me', 'counted', 0)
  })
  t.strictSame(jobStore.depths(), [{ service: 's', waiting: 2, delayed: 0, running: 0, dead: 0 }])
  const again = inOne(jobStore, () => jobStore.take('s', 'you', 3))
  t.strictSame(
    again.map(({ token, attempt }) => [token, attempt]),
    [
      ['b', 1],
      ['c', 2],
    ],
  )
  t.end()
})

t.test('a job does not use up an attempt when its worker process shuts down gracefully', (t) => {
  const jobStore = new EmbeddedJobStore(new UndoableTable())
  inOne(jobStore, () => jobStore.add(job('a'), 0))
  inOne(jobStore, () => jobStore.take('s', 'me', 1))
  inOne(jobStore, () => jobStore.removeProcess('me', 'uncounted', 0))
  t.strictSame(
    inOne(jobStore, () => jobStore.take('s', 'you', 1)).map(({ attempt }) => attempt),
    [1],
  )
  t.end()
})

t.test('a job can be finished again if the transaction that finished it was rolled back', (t) => {
  const table = new UndoableTable()
  const jobStore = new EmbeddedJobStore(table)
  inOne(jobStore, () => jobStore.add(job('a'), 0))
  const [held] = inOne(jobStore, () => jobStore.take('s', 'me', 1)) as [HeldJob]
  const before = table.copy()
  inOne(jobStore, () => jobStore.finish(held, new Uint8Array(1), 1_000))
  table.restore(before)
  t.ok(inOne(jobStore, () => jobStore.finish(held, new Uint8Array(1), 1_000)))
  t.end()
})

t.test("drops jobs with the same idempotency key until the first job's outcome expires", (t) => {
  const jobStore = new EmbeddedJobStore(new UndoableTable())
  const add = (now = 0): string => inOne(jobStore, () => jobStore.add(job('k'), now), now)
  t.equal(add(), 'stored')
  t.equal(add(), 'dropped', 'waiting')
  const [first] = inOne(jobStore, () => jobStore.take('s', 'me', 1)) as [HeldJob]
  t.equal(add(), 'dropped', 'held')
  inOne(jobStore, () => jobStore.bury(first, new Uint8Array(1)))
  t.equal(add(), 'dropped', 'dead')
  t.ok(inOne(jobStore, () => jobStore.revive('k', 0)))
  t.equal(jobStore.outcome('k'), undefined)
  const [second] = inOne(jobStore, () => jobStore.take('s', 'me', 1)) as [HeldJob]
  inOne(jobStore, () => jobStore.finish(second, new Uint8Array(1), 1_000))
  t.equal(add(999), 'dropped', 'done')
  t.equal(add(1_000), 'stored', 'in the transaction that removes the outcome')
  t.equal(jobStore.outcome('k'), undefined)
  t.equal(inOne(jobStore, () => jobStore.take('s', 'me', 2), 1_000).length, 1)
  t.end()
})

t.test('an idempotency key is reusable once its outcome expires, even if cleanup has a backlog', (t) => {
  const jobStore = new EmbeddedJobStore(new UndoableTable())
  inOne(jobStore, () => {
    for (let i = 0; i < 1_000; i++) jobStore.putBlob(`b${i}`, new Uint8Array(1), 1_000)
  })
  inOne(jobStore, () => jobStore.add(job('k'), 0))
  const [held] = inOne(jobStore, () => jobStore.take('s', 'me', 1)) as [HeldJob]
  inOne(jobStore, () => jobStore.finish(held, new Uint8Array(1), 1_000))
  const add = (now: number): string => inOne(jobStore, () => jobStore.add(job('k'), now), now)
  t.equal(add(999), 'dropped')
  t.equal(add(1_000), 'again', 'a transaction removes at most a thousand')
  t.equal(add(1_000), 'stored')
  t.end()
})

t.test('rejects a queue with a different storage format', (t) => {
  const table = new UndoableTable()
  const jobStore = new EmbeddedJobStore(table)
  jobStore.checkFormat()
  inOne(jobStore, () => jobStore.registerProcess('me'))
  jobStore.checkFormat()
  t.equal(table.get(['format']), 1)
  table.put(['format'], 99)
  t.throws(() => jobStore.checkFormat(), { code: 'ERR_QUEUE', message: /format 1, got 99/ })
  table.remove(['format'])
  table.put(['seq'], 1)
  t.throws(() => jobStore.checkFormat(), { code: 'ERR_QUEUE', message: /format 1, got null/ })
  t.end()
})

t.test('jobs that depend on a retried job are counted as delayed until it succeeds', async (t) => {
  const jobStore = new EmbeddedJobStore(new UndoableTable())
  const take = (): HeldJob => jobStore.take('s', 'me', 1)[0] as HeldJob
  const after = { tokens: ['first'], expiresAt: Infinity }
  inOne(jobStore, () => jobStore.add(job('first'), 0))
  for (const token of ['retried', 'untaken']) inOne(jobStore, () => jobStore.add({ ...job(token), after }, 0))
  for (let i = 0; i < 2; i++) inOne(jobStore, () => jobStore.bury(take(), new Uint8Array(1)))
  for (const token of ['first', 'retried']) t.ok(inOne(jobStore, () => jobStore.revive(token, 0)))
  t.match(jobStore.depths(), [{ waiting: 1, delayed: 2 }])
  inOne(jobStore, () => jobStore.finish(take(), Uint8Array.of(0x92, 1, 0xc3), 1_000))
  t.match(jobStore.depths(), [{ waiting: 2, delayed: 0 }])
})
