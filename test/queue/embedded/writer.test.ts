import t from 'tap'
import { EmbeddedJobStore } from '../../../lib/queue/embedded/job-store.js'
import { type TransactionRunner, BatchWriter } from '../../../lib/queue/embedded/writer.js'
import { UndoableTable } from '../fixtures/undoable.js'

/** A fake store that simulates LMDB commit errors: the next `failing` transactions fail and roll back. */
class Store implements TransactionRunner {
  readonly table = new UndoableTable()
  readonly jobStore = new EmbeddedJobStore(this.table)
  committed = 0
  failing = 0
  readonly wall = Date.now
  readonly soon = setImmediate

  async transaction(act: () => void): Promise<unknown> {
    await new Promise((resolve) => setImmediate(resolve))
    const before = this.table.copy()
    act()
    if (this.failing === 0) return this.committed++
    this.failing--
    this.table.restore(before)
    throw Object.assign(new Error('MDB_NOTFOUND'), { code: -30_798 })
  }
}

const job = (token: string) => {
  return { token, service: 's', bytes: new Uint8Array(1), delayMs: 0, priority: 0, isKeyed: false }
}

t.test('batches writes made in the same tick, or during a transaction, into one transaction', async (t) => {
  const store = new Store()
  const writer = new BatchWriter(store, store.jobStore, () => undefined)
  const add = (token: string) => writer.write((jobStore, now) => jobStore.add(job(token), now))
  const first = add('a').then(() => add('d'))
  await Promise.all([add('b'), add('c'), first])
  t.equal(store.committed, 2)
  const late: Promise<unknown>[] = []
  await Promise.all([add('e'), writer.write(() => void late.push(add('f'), add('g')))])
  await Promise.all(late)
  t.equal(store.committed, 4)
  t.strictSame(
    store.jobStore.depths().map(({ waiting }) => waiting),
    [7],
  )
})

t.test('writeLast() callbacks run after all write() callbacks in the same transaction', async (t) => {
  const store = new Store()
  const writer = new BatchWriter(store, store.jobStore, () => undefined)
  const order: string[] = []
  await Promise.all([
    writer.writeLast(() => order.push('last')),
    writer.write(() => order.push('first')),
    writer.write(() => order.push('second')),
  ])
  t.strictSame(order, ['first', 'second', 'last'])
})

t.test('retries a transaction once if LMDB fails to commit it', async (t) => {
  const store = new Store()
  const heard: string[][] = []
  const writer = new BatchWriter(store, store.jobStore, (notices) => heard.push([...notices]))
  store.failing = 1
  let runs = 0
  const isNew = await writer.write((jobStore, now, notices) => {
    runs++
    notices.add(`run ${runs}`)
    return jobStore.add(job('a'), now)
  })
  t.equal(isNew, 'stored')
  t.equal(runs, 2)
  t.strictSame(heard, [['run 2', 'job s']])
  t.strictSame(
    store.jobStore.depths().map(({ waiting }) => waiting),
    [1],
    'counted once',
  )
  t.equal(store.jobStore.take('s', 'me', 5).length, 1, 'stored once')
})

t.test('rejects writes if the retried commit also fails, but accepts later writes', async (t) => {
  const store = new Store()
  const heard: string[][] = []
  const writer = new BatchWriter(store, store.jobStore, (notices) => heard.push([...notices]))
  store.failing = 2
  const add = () =>
    writer.write((jobStore, now, notices) => {
      notices.add('job s')
      return jobStore.add(job('a'), now)
    })
  await t.rejects(add(), { code: 'ERR_QUEUE', message: /cannot be written: Error: MDB_NOTFOUND/ })
  t.strictSame(heard, [])
  t.strictSame(store.jobStore.depths(), [])
  t.equal(await add(), 'stored')
  t.strictSame(heard, [['job s']])
  t.strictSame(
    store.jobStore.depths().map(({ waiting }) => waiting),
    [1],
  )
})

t.test('a write that throws does not affect the other writes in its transaction', async (t) => {
  const store = new Store()
  const writer = new BatchWriter(store, store.jobStore, () => undefined)
  const failing = writer.write(() => {
    throw new RangeError('mine')
  })
  const other = writer.write((jobStore, now) => jobStore.add(job('a'), now))
  await t.rejects(failing, { message: 'mine' })
  t.equal(await other, 'stored')
  t.equal(store.committed, 1)
})

t.test('close() lets the current transaction finish, and rejects later writes', async (t) => {
  const store = new Store()
  const writer = new BatchWriter(store, store.jobStore, () => undefined)
  const add = (token: string) => writer.write((jobStore, now) => jobStore.add(job(token), now))
  const added = add('a')
  await new Promise((resolve) => setImmediate(resolve))
  const late = t.rejects(add('b'), { code: 'ERR_QUEUE', message: /was closed/ })
  await writer.close()
  await late
  t.equal(await added, 'stored')
  await t.rejects(add('c'), { code: 'ERR_QUEUE', message: /was closed/ })
  t.equal(store.committed, 1)
})
