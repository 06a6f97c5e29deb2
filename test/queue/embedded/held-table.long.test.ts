import t from 'tap'
import type { HeldJob } from '../../../lib/queue/embedded/held-table.js'
import { EmbeddedJobStore } from '../../../lib/queue/embedded/job-store.js'
import { MemoryTable } from '../../../lib/queue/memory/table.js'
import { releasedModule, releases } from '../../fixtures/release.js'

const { commit } = releases.find(({ version }) => version === '1.4.0')!
const released = await releasedModule<{ EmbeddedJobStore: typeof EmbeddedJobStore }>(
  commit,
  'queue/embedded',
  'job-store.js',
)
const bytes = Uint8Array.of(1)

function transact<T>(jobStore: EmbeddedJobStore, act: () => T): T {
  jobStore.beginTransaction(0)
  const result = act()
  jobStore.flush()
  return result
}

/** Creates a table with one job, shared by the current code and release 1.4.0. */
function shared() {
  const table = new MemoryTable()
  const [present, old] = [new EmbeddedJobStore(table), new released.EmbeddedJobStore(table)]
  transact(present, () => present.add({ token: 't', service: 's', bytes, delayMs: 0, priority: 3, isKeyed: false }, 0))
  const take = (by: EmbeddedJobStore): HeldJob =>
    transact(by, () => {
      by.registerProcess('p')
      return by.take('s', 'p', 1)[0] ?? by.takeQuarantined('s', 'p')[0]!
    })
  const lose = (by: EmbeddedJobStore): void => transact(by, () => by.removeProcess('p', 'counted', 0))
  const quarantine = (): void => [1, 2].forEach(() => (take(present), lose(present)))
  const kinds = (): unknown[] => [...table.getRange({ start: [''], end: ['~'] })].map(({ key }) => (key as string[])[0])
  return { present, old, take, lose, quarantine, kinds }
}

t.test('a quarantined job uses no attempt if its worker is lost before the job starts', async (t) => {
  const { present, take, lose, quarantine, kinds } = shared()
  quarantine()
  t.match(take(present), { attempt: 3, losses: 2 })
  lose(present)
  t.match(take(present), { attempt: 3, losses: 2 })
  lose(present)
  t.notOk(kinds().includes('losses'))
})

t.test('release 1.4.0 can find, run and cancel a job that the current code quarantined', async (t) => {
  const { present, old, take, quarantine } = shared()
  quarantine()
  t.match(old.find('t'), { state: 'waiting', attempts: 2 })
  const held = take(old)
  transact(old, () => old.requeue(held, held.attempt, 0, 0))
  t.ok(transact(old, () => old.cancel('t', undefined, bytes, 1)))
  t.strictSame(present.depths(), [])
})

t.test('the lost-worker count of a dead letter is reset when release 1.4.0 retries it', async (t) => {
  const { present, old, take, quarantine } = shared()
  quarantine()
  const dead = take(old)
  transact(old, () => old.bury(dead, bytes) && old.revive('t', 0))
  const failed = take(old)
  transact(old, () => old.requeue(failed, 4, 0, 0))
  const held = take(present)
  t.match(held, { attempt: 4, losses: 0 })
  transact(present, () => present.requeue(held, 4, 0, 0))
  t.equal(present.firstReady('s')?.rank, 7, 'it has its priority again')
})

t.test('a job that release 1.4.0 fetched but never started uses no attempt if its worker is lost', async (t) => {
  const { present, old, take, lose } = shared()
  const failed = take(old)
  transact(old, () => old.requeue(failed, 2, 0, 0))
  const parked = take(old)
  transact(old, () => old.park(parked))
  lose(present)
  t.match(take(present), { attempt: 2, losses: 0 })
})

t.test('stale lost-worker counts from release 1.4.0 are deleted when any process is removed', async (t) => {
  const { present, old, take, lose, quarantine, kinds } = shared()
  quarantine()
  take(present)
  lose(old)
  t.ok(kinds().includes('losses'))
  transact(present, () => present.removeProcess('other', 'uncounted', 0))
  t.notOk(kinds().includes('losses'))
})
