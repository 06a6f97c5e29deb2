import t from 'tap'
import type { HeldJob } from '../../../lib/queue/embedded/held-table.js'
import { EmbeddedJobStore } from '../../../lib/queue/embedded/job-store.js'
import type { DedupedJob } from '../../../lib/queue/engine.js'
import { MemoryTable } from '../../../lib/queue/memory/table.js'
import { dedupeId } from '../../../lib/work/jobs/token.js'
import { failure, job, success } from '../postgres/fixtures/engines.js'

function deduped(token: string, more: Partial<DedupedJob> = {}): DedupedJob {
  return { ...job(token), id: 'id', replaces: false, attempts: 5, expiresAt: Infinity, blob: undefined, ...more }
}

function transact<T>(jobStore: EmbeddedJobStore, act: () => T): T {
  jobStore.beginTransaction(0)
  const result = act()
  jobStore.flush()
  return result
}

const take = (jobStore: EmbeddedJobStore): HeldJob[] => transact(jobStore, () => jobStore.take('s', 'me', 10))

t.test('removes the dedupe ids of finished jobs, and keeps those of waiting jobs', async (t) => {
  const table = new MemoryTable()
  const jobStore = new EmbeddedJobStore(table)
  const add = (token: string, id: string, delayMs = 0): string =>
    transact(jobStore, () => jobStore.dedupe(deduped(token, { id: dedupeId('s', id), delayMs }), 0))
  const waiting = Array.from({ length: 20 }, (_, n) => add(`waits ${n}`, `waits ${n}`, 1_000))
  for (let n = 0; n < 1_000; n++) {
    add(`${n}`, `${n}`)
    for (const held of take(jobStore)) transact(jobStore, () => jobStore.finish(held, success, 1))
  }
  const { length } = [...table.getRange({ start: ['dedupe'], end: ['dedupe', '~'] })]
  t.ok(length < 40, `${length} ids`)
  t.strictSame(
    waiting.map((id) => add('again', id)),
    waiting,
  )
})

t.test('deletes the stored input of a job that was deduplicated or replaced', async (t) => {
  const jobStore = new EmbeddedJobStore(new MemoryTable())
  const blobs = ['first', 'unused', 'last']
  for (const blob of blobs) {
    jobStore.putBlob(blob, Uint8Array.of(1), undefined)
    transact(jobStore, () => jobStore.dedupe(deduped(blob, { blob, replaces: blob === 'last' }), 0))
  }
  t.strictSame(
    blobs.filter((blob) => jobStore.blob(blob) !== undefined),
    ['last'],
  )
})

t.test('a new job replaces a waiting duplicate that has used up its attempts', async (t) => {
  const jobStore = new EmbeddedJobStore(new MemoryTable())
  transact(jobStore, () => jobStore.dedupe(deduped('old', { attempts: 1 }), 0))
  take(jobStore)
  transact(jobStore, () => jobStore.removeProcess('me', 'counted', 0))
  transact(jobStore, () => jobStore.dedupe(deduped('new', { bytes: Uint8Array.of(2) }), 0))
  t.match(take(jobStore), [{ token: 'old', attempt: 1, bytes: { 0: 2 } }])
})

t.test('after a running job is cancelled, its duplicate waits until the worker finishes or leaves', async (t) => {
  const endings: ((jobStore: EmbeddedJobStore, held: HeldJob) => unknown)[] = [
    (jobStore, held) => jobStore.finish(held, failure, 1),
    (jobStore, held) => jobStore.bury(held, failure),
    (jobStore, held) => jobStore.requeue(held, 1, 0, 0),
    (jobStore) => jobStore.removeProcess('me', 'counted', 0),
  ]
  for (const end of endings) {
    const jobStore = new EmbeddedJobStore(new MemoryTable())
    jobStore.registerProcess('me')
    transact(jobStore, () => jobStore.dedupe(deduped('first'), 0))
    const [held] = take(jobStore)
    transact(jobStore, () => jobStore.dedupe(deduped('second'), 0))
    transact(jobStore, () => jobStore.cancel('first', undefined, failure, 1))
    transact(jobStore, () => jobStore.promoteDue(1_000))
    t.strictSame(take(jobStore), [])
    transact(jobStore, () => end(jobStore, held as HeldJob))
    t.equal(take(jobStore)[0]?.token, 'second')
  }
})
