import { join } from 'node:path'
import t from 'tap'
import { requireCapability } from '../../../lib/queue/capabilities.js'
import { ValueTable } from '../../../lib/queue/embedded/value-table.js'
import { MemoryTable } from '../../../lib/queue/memory/table.js'
import { openQueue, type Queue } from '../../../lib/work/index.js'
import { folder } from '../../work/fixtures/queued.js'
import { memoryQueue } from '../fixtures/memory.js'
import { valueContract } from '../fixtures/value-contract.js'

const valuesOf = ({ engine }: Queue) => requireCapability(engine, 'values', 'the test')
const bytes = Buffer.from('state')

t.test('a file queue passes the contract tests for key-value storage', async (t) => {
  const url = `file:${await folder(t)}`
  await valueContract(t, () => openQueue(url))
})

t.test('a memory queue passes the contract tests for key-value storage', (t) => valueContract(t, memoryQueue().open))

t.test('a backup includes the values and their revisions', async (t) => {
  const top = await folder(t)
  await using queue = await openQueue(`file:${join(top, 'queue')}`)
  const revision = (await valuesOf(queue).replace('g', 'k', 0, bytes)) as number
  await queue.backup(join(top, 'copy'))
  await using copy = await openQueue(`file:${join(top, 'copy')}`)
  t.same(await valuesOf(copy).get('g', 'k'), { revision, bytes })
  t.ok(((await valuesOf(copy).replace('g', 'other', 0, bytes)) as number) > revision)
})

t.test('injected faults make value operations fail, either before or after they take effect', async (t) => {
  await using queue = await openQueue('memory:')
  const values = valuesOf(queue)
  queue.setFaults({ isAway: true })
  for (const call of [() => values.get('g', 'k'), () => values.all('g'), () => values.replace('g', 'k', 0, bytes)]) {
    await t.rejects(call, { code: 'ERR_QUEUE' })
  }
  queue.setFaults({ failures: 1 })
  const results = await Promise.allSettled(
    Array.from({ length: 40 }, (_, at) => values.replace('g', `${at}`, 0, bytes)),
  )
  t.ok(results.every(({ status }) => status === 'rejected'))
  queue.setFaults({})
  const { size } = await values.all('g')
  t.ok(size > 0 && size < 40)
})

t.test('rejects operations on a value written by a later release, and leaves it unchanged', async (t) => {
  const table = new MemoryTable()
  const place = ['value', 'Zw', 'aw']
  table.put(place, [2, 9, bytes])
  const values = new ValueTable(table)
  const refused = { code: 'ERR_QUEUE', message: /later release/ }
  t.throws(() => values.get('g', 'k'), refused)
  t.throws(() => values.all('g'), refused)
  for (const revision of [0, 9]) t.throws(() => values.replace('g', 'k', revision, undefined), refused)
  t.same(table.get(place), [2, 9, bytes])
})
