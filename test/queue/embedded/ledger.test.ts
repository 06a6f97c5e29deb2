import t from 'tap'
import type { HeldJob } from '../../../lib/queue/embedded/held-table.js'
import type { NewJob } from '../../../lib/queue/engine.js'
import { Ledger } from '../../../lib/queue/embedded/ledger.js'
import { UndoableTable } from '../fixtures/undoable.js'

/** Counts reads of entries that list what expires. */
class CountingTable extends UndoableTable {
  expiryReads = 0

  override getRange(range: Parameters<UndoableTable['getRange']>[0]): ReturnType<UndoableTable['getRange']> {
    const rows = [...super.getRange(range)]
    if (range.start[0] === 'fade') this.expiryReads += rows.length
    return rows
  }
}

const doJob = (ledger: Ledger, token: string, now: number, keepMs: number): void => {
  ledger.begin(now)
  ledger.add({ token, service: 's', bytes: new Uint8Array(1), delayMs: 0, priority: 0, isKeyed: false }, now)
  for (const held of ledger.take('s', 'me', 1)) ledger.finish(held, new Uint8Array(1), now + keepMs)
  ledger.end()
}

t.test('outcomes are removed when they expire, without reading those that have not', (t) => {
  const table = new CountingTable()
  const ledger = new Ledger(table)
  for (let now = 0; now < 100; now++) doJob(ledger, `t${now}`, now, 1_000)
  table.expiryReads = 0
  doJob(ledger, 'x', 500, 1_000)
  t.ok(table.expiryReads <= 1, `${table.expiryReads} read`)
  doJob(ledger, 'y', 1_049, 1_000)
  t.equal(ledger.outcome('t49'), undefined)
  t.ok(ledger.outcome('t50'))
  t.ok(table.expiryReads <= 53, `${table.expiryReads} read`)
  t.end()
})

t.test('a failed transaction leaves nothing for the next one to write', (t) => {
  const table = new UndoableTable()
  const ledger = new Ledger(table)
  const before = table.copy()
  ledger.begin(0)
  ledger.add({ token: 'a', service: 's', bytes: new Uint8Array(1), delayMs: 0, priority: 0, isKeyed: false }, 0)
  table.restore(before)
  doJob(ledger, 'b', 0, 1_000)
  t.strictSame(ledger.depths(), [])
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

/** Runs a step in a transaction of its own. */
function inOne<T>(ledger: Ledger, step: () => T, now = 0): T {
  ledger.begin(now)
  const result = step()
  ledger.end()
  return result
}

t.test('jobs of one batch are settled independently', (t) => {
  const ledger = new Ledger(new UndoableTable())
  const tokens = Array.from({ length: 200 }, (_, i) => `t${String(i).padStart(3, '0')}`)
  inOne(ledger, () => tokens.forEach((token) => ledger.add(job(token), 0)))
  const taken = inOne(ledger, () => ledger.take('s', 'me', 200))
  t.strictSame(
    taken.map(({ token }) => token),
    tokens,
  )
  const [done, back, dead, ...kept] = taken as [HeldJob, HeldJob, HeldJob, ...HeldJob[]]
  inOne(ledger, () => {
    t.ok(ledger.finish(done, new Uint8Array(1), 1_000))
    t.notOk(ledger.finish(done, new Uint8Array(1), 1_000), 'it is finished already')
  })
  inOne(ledger, () => {
    t.ok(ledger.requeue(back, 2, 0, 0))
    t.ok(ledger.bury(dead, new Uint8Array(2)))
  })
  t.strictSame(ledger.depths(), [{ service: 's', waiting: 1, delayed: 0, running: 197, dead: 1 }])
  inOne(ledger, () => ledger.leave('me', 'counted', 0))
  t.strictSame(ledger.queued, new Set(['s']))
  t.notOk(
    inOne(ledger, () => ledger.finish(kept[0] as HeldJob, new Uint8Array(1), 1_000)),
    'the process has left',
  )
  t.strictSame(ledger.depths(), [{ service: 's', waiting: 198, delayed: 0, running: 0, dead: 1 }])
  const again = inOne(ledger, () => ledger.take('s', 'you', 300))
  t.strictSame(
    again.map(({ token }) => token).toSorted(),
    [back, ...kept].map(({ token }) => token),
  )
  t.ok(again.every(({ attempt }) => attempt === 2))
  t.strictSame(
    [done, dead, back].map(({ token }) => ledger.outcome(token)?.length),
    [1, 2, undefined],
  )
  t.end()
})

t.test('a job is requeued once, even if its process leaves in the same transaction', (t) => {
  const ledger = new Ledger(new UndoableTable())
  inOne(ledger, () => ['a', 'b', 'c'].forEach((token) => ledger.add(job(token), 0)))
  const [a, b] = inOne(ledger, () => ledger.take('s', 'me', 3)) as [HeldJob, HeldJob]
  inOne(ledger, () => {
    ledger.finish(a, new Uint8Array(1), 1_000)
    ledger.requeue(b, 1, 0, 0)
    ledger.leave('me', 'counted', 0)
  })
  t.strictSame(ledger.depths(), [{ service: 's', waiting: 2, delayed: 0, running: 0, dead: 0 }])
  const again = inOne(ledger, () => ledger.take('s', 'you', 3))
  t.strictSame(
    again.map(({ token, attempt }) => [token, attempt]),
    [
      ['b', 1],
      ['c', 2],
    ],
  )
  t.end()
})

t.test('a process that leaves in order costs its jobs no attempt', (t) => {
  const ledger = new Ledger(new UndoableTable())
  inOne(ledger, () => ledger.add(job('a'), 0))
  inOne(ledger, () => ledger.take('s', 'me', 1))
  inOne(ledger, () => ledger.leave('me', 'uncounted', 0))
  t.strictSame(
    inOne(ledger, () => ledger.take('s', 'you', 1)).map(({ attempt }) => attempt),
    [1],
  )
  t.end()
})

t.test('jobs that a failed transaction settled are still held', (t) => {
  const table = new UndoableTable()
  const ledger = new Ledger(table)
  inOne(ledger, () => ledger.add(job('a'), 0))
  const [held] = inOne(ledger, () => ledger.take('s', 'me', 1)) as [HeldJob]
  const before = table.copy()
  inOne(ledger, () => ledger.finish(held, new Uint8Array(1), 1_000))
  table.restore(before)
  t.ok(inOne(ledger, () => ledger.finish(held, new Uint8Array(1), 1_000)))
  t.end()
})

t.test('a key is known from when its job is added until its outcome expires', (t) => {
  const ledger = new Ledger(new UndoableTable())
  const add = (now = 0): string => inOne(ledger, () => ledger.add(job('k'), now), now)
  t.equal(add(), 'stored')
  t.equal(add(), 'dropped', 'waiting')
  const [first] = inOne(ledger, () => ledger.take('s', 'me', 1)) as [HeldJob]
  t.equal(add(), 'dropped', 'held')
  inOne(ledger, () => ledger.bury(first, new Uint8Array(1)))
  t.equal(add(), 'dropped', 'dead')
  t.ok(inOne(ledger, () => ledger.revive('k', 0)))
  t.equal(ledger.outcome('k'), undefined)
  const [second] = inOne(ledger, () => ledger.take('s', 'me', 1)) as [HeldJob]
  inOne(ledger, () => ledger.finish(second, new Uint8Array(1), 1_000))
  t.equal(add(999), 'dropped', 'done')
  t.equal(add(1_000), 'stored', 'in the transaction that removes the outcome')
  t.equal(ledger.outcome('k'), undefined)
  t.equal(inOne(ledger, () => ledger.take('s', 'me', 2), 1_000).length, 1)
  t.end()
})

t.test('a key can be used again when its outcome expires, however many other entries expire before it', (t) => {
  const ledger = new Ledger(new UndoableTable())
  inOne(ledger, () => {
    for (let i = 0; i < 1_000; i++) ledger.putBlob(`b${i}`, new Uint8Array(1), 1_000)
  })
  inOne(ledger, () => ledger.add(job('k'), 0))
  const [held] = inOne(ledger, () => ledger.take('s', 'me', 1)) as [HeldJob]
  inOne(ledger, () => ledger.finish(held, new Uint8Array(1), 1_000))
  const add = (now: number): string => inOne(ledger, () => ledger.add(job('k'), now), now)
  t.equal(add(999), 'dropped')
  t.equal(add(1_000), 'again', 'a transaction removes at most a thousand')
  t.equal(add(1_000), 'stored')
  t.end()
})

t.test('a queue in another format is refused', (t) => {
  const table = new UndoableTable()
  const ledger = new Ledger(table)
  ledger.check()
  inOne(ledger, () => ledger.enter('me'))
  ledger.check()
  t.equal(table.get(['format']), 1)
  table.put(['format'], 99)
  t.throws(() => ledger.check(), { code: 'ERR_QUEUE', message: /format 1, got 99/ })
  table.remove(['format'])
  table.put(['seq'], 1)
  t.throws(() => ledger.check(), { code: 'ERR_QUEUE', message: /format 1, got null/ })
  t.end()
})

t.test('the jobs after a retried job count as delayed, until that has succeeded', async (t) => {
  const ledger = new Ledger(new UndoableTable())
  const take = (): HeldJob => ledger.take('s', 'me', 1)[0] as HeldJob
  const after = { tokens: ['first'], expiresAt: Infinity }
  inOne(ledger, () => ledger.add(job('first'), 0))
  for (const token of ['retried', 'untaken']) inOne(ledger, () => ledger.add({ ...job(token), after }, 0))
  for (let i = 0; i < 2; i++) inOne(ledger, () => ledger.bury(take(), new Uint8Array(1)))
  for (const token of ['first', 'retried']) t.ok(inOne(ledger, () => ledger.revive(token, 0)))
  t.match(ledger.depths(), [{ waiting: 1, delayed: 2 }])
  inOne(ledger, () => ledger.finish(take(), Uint8Array.of(0x92, 1, 0xc3), 1_000))
  t.match(ledger.depths(), [{ waiting: 2, delayed: 0 }])
})
