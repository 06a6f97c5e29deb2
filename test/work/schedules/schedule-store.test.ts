import t, { type Test } from 'tap'
import { systemClock } from '../../../lib/common/time/clock.js'
import { ClockedSlices } from '../../../lib/common/time/clocked-slices.js'
import { deferred } from '../../../lib/common/async/wait.js'
import { requireCapability } from '../../../lib/queue/capabilities.js'
import type { Engine } from '../../../lib/queue/engine.js'
import { openQueue } from '../../../lib/work/index.js'
import { encodeDefinition, type ScheduleRecord } from '../../../lib/work/schedules/schedule.js'
import { ScheduleStore } from '../../../lib/work/schedules/schedule-store.js'
import { parseScheduleOptions } from '../../../lib/work/options.js'
import { getPayloadFormat } from '../../../lib/work/wire/payload.js'

const parts = { when: { everyMs: 1_000 }, format: getPayloadFormat(''), input: new Uint8Array(0) }
const definition = encodeDefinition({ ...parseScheduleOptions({}, 0), ...parts })

function record(lastMs: number): ScheduleRecord {
  return { lastMs, gaps: [], service: undefined, definition, isPaused: false, token: undefined, issuedAt: 0 }
}

/**
 * Opens two schedule stores on the same queue, one for writing and one for reading. The test can count how many records
 * the reading store fetches, and delay the responses to its reads.
 */
async function opened(t: Test, count: number, { reportsChanges = true } = {}) {
  const queue = await openQueue('memory:')
  t.teardown(() => queue.close())
  const records = requireCapability(queue.engine, 'records', '')
  const reads = { count: 0, gate: Promise.resolve() }
  const counting: Engine['records'] = {
    ...records,
    all: () => records.all().then((all) => ((reads.count += all.length), all)),
    get: async (name) => {
      const { gate } = reads
      const found = await records.get(name)
      reads.count++
      await gate
      return found
    },
  }
  if (!reportsChanges) delete counting.changes
  const writer = new ScheduleStore(queue.engine, new ClockedSlices(systemClock, 250))
  const reader = new ScheduleStore({ ...queue.engine, records: counting }, new ClockedSlices(systemClock, 250))
  await Promise.all(Array.from({ length: count }, (_, i) => writer.write(`s${i}`, 0, record(1))))
  await reader.update()
  reads.count = 0
  const advance = (id: string, lastMs: number): Promise<boolean> =>
    writer.write(id, writer.known.get(id)?.revision ?? 0, record(lastMs))
  const seen = (): string[] => [...reader.known.values()].map(({ id, lastMs }) => `${id}=${lastMs}`).toSorted()
  return { writer, reader, reads, advance, seen }
}

t.test("update() reads only the queue's identity record and the schedules that changed", async (t) => {
  const { reader, reads, advance } = await opened(t, 300)
  await reader.update()
  t.strictSame([reads.count, reader.known.size], [1, 300])
  await advance('s7', 2)
  await reader.update()
  t.strictSame([reads.count, reader.known.get('s7')?.lastMs], [3, 2])
})

t.test('update() finds new, changed and removed schedules, even if the engine does not track changes', async (t) => {
  for (const reportsChanges of [true, false]) {
    const { writer, reader, advance, seen } = await opened(t, 3, { reportsChanges })
    await Promise.all([advance('s0', 2), writer.remove('s1'), advance('s3', 3)])
    await reader.update()
    t.strictSame(seen(), ['s0=2', 's2=1', 's3=3'])
  }
})

t.test('update() corrects a cached schedule that was overwritten by a stale response', async (t) => {
  const { reader, reads, advance, seen } = await opened(t, 1)
  const { promise, resolve } = deferred()
  reads.gate = promise
  const late = reader.read('s0')
  reads.gate = Promise.resolve()
  await advance('s0', 2)
  await reader.update()
  resolve()
  await late
  t.strictSame(seen(), ['s0=1'])
  await reader.update()
  t.strictSame(seen(), ['s0=2'])
})

t.test('update() misses no changes after the previous update failed', async (t) => {
  const { reader, reads, advance, seen } = await opened(t, 1)
  await advance('s0', 2)
  reads.gate = Promise.reject(new Error('as planned'))
  reads.gate.catch(() => undefined)
  await t.rejects(reader.update())
  await reader.update()
  t.strictSame(seen(), ['s0=2'])
})
