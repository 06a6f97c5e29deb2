import t from 'tap'
import { contract } from '../../queue/fixtures/contract.js'
import { controlContract } from '../../queue/fixtures/control-contract.js'
import { dedupeContract } from '../../queue/fixtures/dedupe-contract.js'
import { memoryQueue } from '../../queue/fixtures/memory.js'

t.test('the in-memory queue satisfies the queue contract', (t) =>
  contract(t, async () => memoryQueue(), { hasPriorities: true, countsAll: true, knowsJobs: true, isFaulty: false }),
)

t.test('the in-memory queue satisfies the deduplication contract', (t) => dedupeContract(t, memoryQueue()))
t.test('the in-memory queue satisfies the job control contract', (t) =>
  controlContract(t, async () => memoryQueue(1_000)),
)
