import t from 'tap'
import { defineEntity } from '../../../lib/entities/index.js'
import { Cluster } from '../fixtures/cluster.js'

const list = () =>
  defineEntity('list', {
    state: (): number[] => [],
    methods: { add: (entity, n: number, ..._: unknown[]) => entity.state.push(n) },
  })

t.test('a small call does not overtake one with large arguments', async (t) => {
  const cluster = await Cluster.of(list, { peers: 2 })
  const loads = [[Buffer.alloc(400_000)], [], ['x'.repeat(400_000)], [], Array(20).fill('€'.repeat(7_000)), [], []]
  for (const key of ['unknown owner', 'known owner']) {
    for (const index of [0, 1]) {
      const stub = cluster.at(index).get(key)
      const before = key === 'known owner' ? await cluster.until(stub.add(0)) : index * loads.length
      const places = await cluster.until(Promise.all(loads.map((load, i) => stub.add(i, ...load))))
      t.strictSame(
        places,
        loads.map((_, i) => before + i + 1),
        key,
      )
    }
  }
})
