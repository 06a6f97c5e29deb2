import t from 'tap'
import type { HeldJob } from '../../../lib/queue/embedded/held-table.js'
import { Ledger } from '../../../lib/queue/embedded/ledger.js'
import type { DedupedJob } from '../../../lib/queue/engine.js'
import { MemoryTable } from '../../../lib/queue/memory/table.js'
import { dedupeId } from '../../../lib/work/jobs/token.js'
import { releasedModule } from '../../fixtures/release.js'
import { failure, firstWithPostgres, job, success } from '../postgres/fixtures/engines.js'

function deduped(token: string, more: Partial<DedupedJob> = {}): DedupedJob {
  return { ...job(token), id: 'id', replaces: false, attempts: 5, expiresAt: Infinity, blob: undefined, ...more }
}

function transact<T>(ledger: Ledger, act: () => T): T {
  ledger.begin(0)
  const result = act()
  ledger.end()
  return result
}

const take = (ledger: Ledger): HeldJob[] => transact(ledger, () => ledger.take('s', 'me', 10))

t.test('ids whose jobs have ended do not pile up, and the others stay', async (t) => {
  const table = new MemoryTable()
  const ledger = new Ledger(table)
  const add = (token: string, id: string, delayMs = 0): string =>
    transact(ledger, () => ledger.dedupe(deduped(token, { id: dedupeId('s', id), delayMs }), 0))
  const waiting = Array.from({ length: 20 }, (_, n) => add(`waits ${n}`, `waits ${n}`, 1_000))
  for (let n = 0; n < 1_000; n++) {
    add(`${n}`, `${n}`)
    for (const held of take(ledger)) transact(ledger, () => ledger.finish(held, success, 1))
  }
  const { length } = [...table.getRange({ start: ['dedupe'], end: ['dedupe', '~'] })]
  t.ok(length < 40, `${length} ids`)
  t.strictSame(
    waiting.map((id) => add('again', id)),
    waiting,
  )
})

t.test('only the blob of the input that counts is kept', async (t) => {
  const ledger = new Ledger(new MemoryTable())
  const blobs = ['first', 'unused', 'last']
  for (const blob of blobs) {
    ledger.putBlob(blob, Uint8Array.of(1), undefined)
    transact(ledger, () => ledger.dedupe(deduped(blob, { blob, replaces: blob === 'last' }), 0))
  }
  t.strictSame(
    blobs.filter((blob) => ledger.blob(blob) !== undefined),
    ['last'],
  )
})

t.test('a waiting job that has lost its last attempt with its worker is replaced', async (t) => {
  const ledger = new Ledger(new MemoryTable())
  transact(ledger, () => ledger.dedupe(deduped('old', { attempts: 1 }), 0))
  take(ledger)
  transact(ledger, () => ledger.leave('me', 'counted', 0))
  transact(ledger, () => ledger.dedupe(deduped('new', { bytes: Uint8Array.of(2) }), 0))
  t.match(take(ledger), [{ token: 'old', attempt: 1, bytes: { 0: 2 } }])
})

t.test('the successor of a cancelled job waits until the holder settles that, or leaves', async (t) => {
  const endings: ((ledger: Ledger, held: HeldJob) => unknown)[] = [
    (ledger, held) => ledger.finish(held, failure, 1),
    (ledger, held) => ledger.bury(held, failure),
    (ledger, held) => ledger.requeue(held, 1, 0, 0),
    (ledger) => ledger.leave('me', 'counted', 0),
  ]
  for (const end of endings) {
    const ledger = new Ledger(new MemoryTable())
    ledger.enter('me')
    transact(ledger, () => ledger.dedupe(deduped('first'), 0))
    const [held] = take(ledger)
    transact(ledger, () => ledger.dedupe(deduped('second'), 0))
    transact(ledger, () => ledger.cancel('first', undefined, failure, 1))
    transact(ledger, () => ledger.promoteDue(1_000))
    t.strictSame(take(ledger), [])
    transact(ledger, () => end(ledger, held as HeldJob))
    t.equal(take(ledger)[0]?.token, 'second')
  }
})

t.test('a worker of 1.2.0 runs a successor after its job, however that ends', async (t) => {
  const released = await releasedModule<{ Ledger: typeof Ledger }>(firstWithPostgres, 'queue/embedded', 'ledger.js')
  const table = new MemoryTable()
  const [present, old] = [new Ledger(table), new released.Ledger(table)]
  const endings = [
    (held: HeldJob) => old.finish(held, success, 1),
    (held: HeldJob) => old.bury(held, failure),
    (held: HeldJob) => old.cancel(held.token, undefined, failure, 1),
  ]
  transact(present, () => present.dedupe(deduped('0'), 0))
  for (const [at, end] of endings.entries()) {
    const [held] = take(old)
    t.equal(held?.token, `${at}`)
    transact(present, () => present.dedupe(deduped(`${at + 1}`), 0))
    transact(old, () => old.promoteDue(at * 1_000 + 1_000))
    t.strictSame(take(old), [])
    transact(old, () => end(held as HeldJob))
  }
  t.equal(take(old)[0]?.token, '3')
})
