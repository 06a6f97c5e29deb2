import t from 'tap'
import { MemoryQueueState } from '../../../lib/queue/memory/connection.js'
import { MemoryQueue } from '../../../lib/work/queues/memory-queue.js'
import { Simulation } from '../../../simulation/index.js'
import { times } from '../fixtures/store-contract.js'

function setUp() {
  const sim = new Simulation({ peers: 2, seed: 1 })
  const memory = new MemoryQueueState(60_000)
  const queue = new MemoryQueue(memory)
  const one = queue.of(sim.peers[0]!)
  const count = (kind: string) => [...memory.table.getRange({ start: [kind], end: [kind, 'g'] })].length
  return { sim, one, queue, memory, rows: () => [count('item'), count('lapse')] }
}

t.test('removes expired items in the background, but keeps items whose expiry was extended', async (t) => {
  const { sim, one, rows } = setUp()
  const store = one.store('s')
  await store.set('late', 1, sim.now() + 100_000)
  await Promise.all(times(2_100, (at) => store.set(`${at}`, 1, sim.now() + 5_000)))
  await Promise.all([store.set('0', 1), store.update('1', (old) => old, sim.now() + 50_000), store.delete('2')])
  await sim.run(7_000)
  t.same(rows(), [3, 2])
  await sim.run(100_000)
  t.same(rows(), [1, 0])
})

t.test('expired items of a crashed process are removed by another process, even after an outage', async (t) => {
  const { sim, one, queue, rows } = setUp()
  await sim.run(100)
  await one.store('s').set('k', 1, sim.now() + 5_000)
  queue.setFaults({ isAway: true })
  sim.crash(0)
  await sim.run(10_000)
  t.same(rows(), [1, 1])
  queue.setFaults({})
  await sim.run(3_000)
  t.same(rows(), [0, 0])
})

t.test('rejects operations on an item written by a later release, and leaves it unchanged', async (t) => {
  const { one, memory } = setUp()
  const place = ['item', '73', '6b']
  memory.table.put(place, [2, 'unknown'])
  const store = one.store('s')
  for (const call of [() => store.get('k'), () => store.set('k', 1), () => store.delete('k'), () => store.clear()]) {
    await t.rejects(call, { code: 'ERR_QUEUE', message: /later release/ })
  }
  t.same(memory.table.get(place), [2, 'unknown'])
})
