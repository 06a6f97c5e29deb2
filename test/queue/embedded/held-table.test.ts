import t from 'tap'
import type { HeldJob } from '../../../lib/queue/embedded/held-table.js'
import { EmbeddedJobStore } from '../../../lib/queue/embedded/job-store.js'
import type { KeyPart } from '../../../lib/queue/embedded/table.js'
import { MemoryTable } from '../../../lib/queue/memory/table.js'

const bytes = Uint8Array.of(1)

/** Creates a table with one job. */
function withOneJob() {
  const table = new MemoryTable()
  const jobStore = new EmbeddedJobStore(table)
  const transact = <T>(act: () => T): T => {
    jobStore.beginTransaction(0)
    const result = act()
    jobStore.flush()
    return result
  }
  transact(() => jobStore.add({ token: 't', service: 's', bytes, delayMs: 0, priority: 3, isKeyed: false }, 0))
  const take = (): HeldJob =>
    transact(() => {
      jobStore.registerProcess('p')
      return jobStore.take('s', 'p', 1)[0] ?? jobStore.takeQuarantined('s', 'p')[0]!
    })
  const lose = (process = 'p'): void => transact(() => jobStore.removeProcess(process, 'counted', 0))
  const quarantine = (): void => [1, 2].forEach(() => (take(), lose()))
  const keys = (kind: string): KeyPart[][] =>
    [...table.getRange({ start: [''], end: ['~'] })].map(({ key }) => key).filter(([it]) => it === kind)
  return { table, jobStore, transact, take, lose, quarantine, keys }
}

t.test('a quarantined job uses no attempt if its worker is lost before the job starts', async (t) => {
  const { take, lose, quarantine, keys } = withOneJob()
  quarantine()
  t.match(take(), { attempt: 3, losses: 2 })
  lose()
  t.match(take(), { attempt: 3, losses: 2 })
  lose()
  t.strictSame(keys('losses'), [])
})

t.test('a quarantined job whose stored row lacks the lost-worker count becomes an ordinary job', async (t) => {
  const { table, jobStore, transact, take, quarantine, keys } = withOneJob()
  quarantine()
  table.put(keys('ready')[0]!, ['t', 4])
  const held = take()
  t.match(held, { attempt: 4, losses: 0 })
  transact(() => jobStore.requeue(held, 4, 0, 0))
  t.equal(jobStore.firstReady('s')?.rank, 7, 'it has its priority again')
})

t.test('a job that never started uses no attempt, even if its dead worker stored no lost-worker counts', async (t) => {
  const { table, jobStore, transact, take, lose, keys } = withOneJob()
  const failed = take()
  transact(() => jobStore.requeue(failed, 2, 0, 0))
  const parked = take()
  transact(() => jobStore.park(parked))
  for (const key of keys('losses')) table.remove(key)
  lose()
  t.match(take(), { attempt: 2, losses: 0 })
})

t.test('leftover lost-worker counts are deleted when any process is removed', async (t) => {
  const { table, lose, keys } = withOneJob()
  table.put(['losses', 'gone', 2, 't'], [1, false])
  lose('other')
  t.strictSame(keys('losses'), [])
})
