import t from 'tap'
import { openQueue } from '../../../lib/work/index.js'
import { folder } from '../../work/fixtures/queued.js'
import { memoryQueue } from '../fixtures/memory.js'
import { storeContract } from '../fixtures/store-contract.js'

t.test('a memory queue passes the contract tests for stores', (t) => storeContract(t, memoryQueue().open))

t.test('a file queue passes the contract tests for stores', async (t) => {
  const url = `file://${await folder(t)}`
  await storeContract(t, () => openQueue(url))
})
