import t from 'tap'
import { openQueue } from '../../../lib/work/index.js'
import { folder } from '../../work/fixtures/queued.js'
import { memoryQueue } from '../fixtures/memory.js'
import { storeContract } from '../fixtures/store-contract.js'

t.test('stores in memory', (t) => storeContract(t, memoryQueue().open))

t.test('stores in a folder', async (t) => {
  const url = `file://${await folder(t)}`
  await storeContract(t, () => openQueue(url))
})
