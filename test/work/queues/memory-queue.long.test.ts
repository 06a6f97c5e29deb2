import t from 'tap'
import { contract } from '../../queue/fixtures/contract.js'
import { controlContract } from '../../queue/fixtures/control-contract.js'
import { dedupeContract } from '../../queue/fixtures/dedupe-contract.js'
import { memoryQueue } from '../../queue/fixtures/memory.js'

t.test('a queue in memory keeps the contract', (t) =>
  contract(t, async () => memoryQueue(), { hasPriorities: true, countsAll: true, knowsJobs: true, isFaulty: false }),
)

t.test('and that of dedupe', (t) => dedupeContract(t, memoryQueue()))
t.test('and that of control', (t) => controlContract(t, async () => memoryQueue(1_000)))
