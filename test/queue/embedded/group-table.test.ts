import t, { type Test } from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { systemClock } from '../../../lib/common/time/clock.js'
import { EmbeddedJobStore } from '../../../lib/queue/embedded/job-store.js'
import { type TableRange, TypedTable } from '../../../lib/queue/embedded/table.js'
import { MemoryConnection, MemoryQueueState } from '../../../lib/queue/memory/connection.js'
import { noFaults } from '../../../lib/queue/memory/faults.js'
import { MemoryTable } from '../../../lib/queue/memory/table.js'
import { until } from '../../fixtures/until.js'
import { groupContract, type GroupedQueue, job, worker } from '../fixtures/group-contract.js'
import { embeddedIndexFaults } from '../fixtures/group-index.js'

async function newQueue(t: Test, store = new MemoryQueueState(3_600_000)): Promise<GroupedQueue> {
  t.teardown(() => Promise.all([...store.connections].map(({ engine }) => engine.close())))
  return {
    open: async () => {
      const connection = new MemoryConnection({
        store,
        clock: systemClock,
        random: seededRandom(1),
        faults: () => noFaults,
      })
      const crash = (): Promise<void> => {
        connection.crash()
        return until(() => store.table.get(['life', connection.process]) === undefined)
      }
      return { engine: connection.engine, crash }
    },
    indexFaults: async () => embeddedIndexFaults(store.table),
  }
}

t.test('the in-memory queue passes the contract tests for groups', (t) => groupContract(t, newQueue))

class CountingTable extends MemoryTable {
  reads = 0

  override get(key: TableRange['start']): unknown {
    this.reads++
    return super.get(key)
  }

  override *getRange(range: TableRange): ReturnType<MemoryTable['getRange']> {
    this.reads++
    for (const row of super.getRange(range)) {
      this.reads++
      yield row
    }
  }
}

/** Returns a job store with a group limit of 1, and a ready job for each of `groups`. */
function filled(groups: readonly string[]) {
  const table = new CountingTable()
  const jobStore = new EmbeddedJobStore(table)
  jobStore.registerProcess('me')
  jobStore.setLimits('s', { groupConcurrency: 1 })
  for (const [at, group] of groups.entries()) jobStore.add(job(`${group}${at}`, { group }), 0)
  jobStore.flush()
  const take = (limit: number): string[] => {
    jobStore.beginTransaction(0)
    const tokens = jobStore.take('s', 'me', limit).map(({ token }) => token)
    jobStore.flush()
    return tokens
  }
  return { table, jobStore, take }
}

t.test("a claim's reads don't depend on how many jobs or groups are waiting", (t) => {
  const readsBehind = (groups: readonly string[]): number => {
    const { table, take } = filled([...groups, 'y', 'z'])
    take(1)
    table.reads = 0
    t.equal(take(2).length, 2)
    return table.reads
  }
  const [oneGroup, ownGroups] = [() => 'a', (_: unknown, at: number) => `a${at}-`]
  for (const groupAt of [oneGroup, ownGroups])
    t.equal(readsBehind(Array.from({ length: 5_000 }, groupAt)), readsBehind(Array.from({ length: 10 }, groupAt)))
  t.end()
})

t.test("a claim's reads don't depend on how many groups are at their limit", (t) => {
  const readsBehind = (count: number): number => {
    const { table, jobStore, take } = filled(Array.from({ length: 2 * count }, (_, at) => `a${at % count}-`))
    while (jobStore.canTake('s', 0)) take(10_000)
    jobStore.add(job('z'), 0)
    table.reads = 0
    t.strictSame(take(10), ['z'])
    t.notOk(jobStore.canTake('s', 0))
    return table.reads
  }
  t.equal(readsBehind(3_000), readsBehind(3))
  t.end()
})

t.test('slots are freed if a release without groups has removed the process that held them', async (t) => {
  const store = new MemoryQueueState(3_600_000)
  const queue = await newQueue(t, store)
  const [holder, other] = [await worker(queue, 1), await queue.open()]
  await other.engine.groups!.setLimits('s', { groupConcurrency: 1 })
  for (const token of ['a0', 'a1']) await other.engine.add(job(token))
  await holder.got(1)
  const waiting = await worker(queue, 1)
  t.equal(await waiting.got(0), '')
  for (const key of [['life', 'p1'], new TypedTable(store.table).all(['held'])[0]!.key]) store.table.remove(key)
  await holder.crash()
  t.equal(await waiting.got(1), 'a1')
})

t.test('index entries that another release has left stale are removed a thousand at a time', (t) => {
  const { table, jobStore, take } = filled(Array<string>(2_500).fill('a'))
  const typed = new TypedTable(table)
  for (const { key } of typed.all(['ready'], 2_499)) typed.remove(key)
  for (const left of [1_500, 500]) {
    t.ok(jobStore.canTake('s', 0))
    t.strictSame([take(10), typed.all(['lane']).length], [[], left])
  }
  t.strictSame(take(10), ['a2499'])
  t.notOk(jobStore.canTake('s', 0))
  jobStore.removeProcess('me', 'counted', 0)
  jobStore.flush()
  t.strictSame(embeddedIndexFaults(table), [])
  t.end()
})
