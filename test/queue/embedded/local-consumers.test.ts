import { setImmediate as turn } from 'node:timers/promises'
import t from 'tap'
import { EmbeddedEngine } from '../../../lib/queue/embedded/engine.js'
import type { KeyPart } from '../../../lib/queue/embedded/table.js'
import type { Delivery, NewJob } from '../../../lib/queue/engine.js'
import { MemoryTable } from '../../../lib/queue/memory/table.js'

/** A table that increments `steps` for each lookup, scan and scanned row. */
class CountingTable extends MemoryTable {
  steps = 0

  override get(key: KeyPart[]): unknown {
    this.steps++
    return super.get(key)
  }

  override *getRange(range: Parameters<MemoryTable['getRange']>[0]): ReturnType<MemoryTable['getRange']> {
    this.steps++
    for (const row of super.getRange(range)) {
      this.steps++
      yield row
    }
  }
}

/** Creates an engine with a fake clock that the test advances. */
function opened() {
  const table = new CountingTable()
  const timers = new Set<{ at: number; run: () => void }>()
  /** The value of `table.steps` each time the engine yielded to the event loop. */
  const pauses: number[] = []
  let now = 0
  const clock = {
    now: () => now,
    wall: () => now,
    after: (ms: number, run: () => void) => {
      const timer = { at: now + ms, run }
      timers.add(timer)
      return () => void timers.delete(timer)
    },
    soon: (run: () => void) => {
      pauses.push(table.steps)
      queueMicrotask(run)
      return () => undefined
    },
  }
  const idle = (): undefined => undefined
  const host = { table, process: 'p', clock, soon: queueMicrotask, refresh: idle, notify: idle }
  const engine = new EmbeddedEngine({ ...host, transaction: async (act) => act(), close: async () => idle() }, 1e9)
  const pass = async (ms: number): Promise<void> => {
    await turn()
    now += ms
    for (const timer of timers) if (timer.at <= now && timers.delete(timer)) timer.run()
    await turn()
  }
  const delivered: Delivery[] = []
  const consume = (service: string): Promise<unknown> => engine.consume(service, 1, (each) => void delivered.push(each))
  return { engine, table, pass, pauses, delivered, consume }
}

function job(token: string, service: string, delayMs = 0): NewJob {
  return { token, service, bytes: Uint8Array.of(1), delayMs, priority: 0, isKeyed: false }
}

const range = (count: number): number[] => Array.from({ length: count }, (_, i) => i)

t.test('the number of table reads per job does not grow with the number of job names', async (t) => {
  const stepsWith = async (services: number, delayMs: number): Promise<number> => {
    const { engine, table, pass, delivered, consume } = opened()
    for (const i of range(services)) await consume(`s${i}`)
    table.steps = 0
    await engine.add(job('a', 's5', delayMs))
    await pass(delayMs + 1)
    await engine.finish(delivered[0] as Delivery, Uint8Array.of(1))
    await turn()
    return table.steps
  }
  for (const delayMs of [0, 100]) t.equal(await stepsWith(100, delayMs), await stepsWith(10, delayMs))
})

t.test('delivers delayed jobs on time while a different job name is paused', async (t) => {
  const { engine, pass, delivered, consume } = opened()
  for (const service of ['paused', 'x', 'y']) await consume(service)
  await engine.control.setRule('paused', { isPaused: true })
  await Promise.all(
    [job('p', 'paused'), job('late', 'x', 9_000), job('early', 'y', 10)].map((each) => engine.add(each)),
  )
  const tokensAfter = (ms: number): Promise<string[]> => pass(ms).then(() => delivered.map(({ token }) => token))
  t.strictSame(await tokensAfter(11), ['early'])
  t.strictSame(await tokensAfter(8_000), ['early'])
  t.strictSame(await tokensAfter(1_000), ['early', 'late'])
  await engine.control.setRule('paused', { isPaused: false })
  t.strictSame(await tokensAfter(0), ['early', 'late', 'p'])
})

t.test('notifications work for a job name that contains a line break', async (t) => {
  const { engine, table, delivered, consume } = opened()
  await consume('a\nb')
  table.put(['job', 't'], ['a\nb', 0, 1, Uint8Array.of(1)])
  table.put(['ready', 'a\nb', 0, 1], ['t', 1])
  for (const line of 'job a\nb'.split('\n')) engine.onNotice(line)
  await turn()
  t.equal(delivered.length, 1)
})

t.test('the cost of cancelling a job in retry backoff does not grow with the number of delayed jobs', async (t) => {
  const stepsWith = async (count: number): Promise<number> => {
    const { engine, table, delivered, consume } = opened()
    await Promise.all([job('a', 's'), ...range(count).map((i) => job(`t${i}`, 's', 1_000))].map((j) => engine.add(j)))
    await consume('s')
    await turn()
    await engine.requeue(delivered[0] as Delivery, 2_000, 'counted')
    await turn()
    table.steps = 0
    t.ok(await engine.control.cancel('a', Uint8Array.of(1)))
    const { steps } = table
    t.match(await engine.depths(), [{ delayed: count }])
    return steps
  }
  t.equal(await stepsWith(100), await stepsWith(10))
})

t.test('a long scan for the delayed jobs of one name does not block the event loop', async (t) => {
  const { engine, table, pauses } = opened()
  const jobs = range(5_000).map((i) => job(`t${i}`, [1, 2, 4_990].includes(i) ? 'rare' : 'common', 1 + i))
  await Promise.all(jobs.map((each) => engine.add(each)))
  table.steps = 0
  const first = await engine.lists.page('rare', 'delayed', 2, undefined)
  t.ok(pauses.length >= 2 && (pauses[0] as number) < 5_000, `pauses after ${pauses.join()} steps`)
  const second = await engine.lists.page('rare', 'delayed', 2, first.next)
  const tokens = [first, second].map((page) => page.jobs.map(({ token }) => token))
  t.strictSame([tokens, second.next], [[['t1', 't2'], ['t4990']], undefined])
})

t.test('changes() lists the records changed since an earlier call, unless it cannot determine them', async (t) => {
  const { engine, table } = opened()
  const { changes, replace } = engine.records
  const add = (name: string): Promise<number | undefined> => replace({ name, revision: 0, bytes: Uint8Array.of(1) }, [])
  const [revision = 0] = [await add('a'), await add('b')]
  const { mark, names } = await changes(undefined)
  t.equal(names, undefined)
  t.strictSame((await changes(mark)).names, [])
  await replace({ name: 'a', revision, bytes: undefined }, [])
  await add('c')
  t.strictSame((await changes(mark)).names, ['a', 'c'])
  await Promise.all(range(2_048).map((i) => add(`r${i}`)))
  const later = await changes(mark)
  t.equal(later.names, undefined, 'too many')
  table.put(['records'], Number(later.mark) + 1)
  t.equal((await changes(later.mark)).names, undefined, 'the log lacks a revision')
  table.put(['records'], 1)
  t.equal((await changes(later.mark)).names, undefined, 'the revisions have restarted')
})
