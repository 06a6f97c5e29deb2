import { getEventListeners } from 'node:events'
import t from 'tap'
import { defineEntity } from '../../../lib/entities/index.js'
import { Cluster, counter, keysOf } from '../fixtures/cluster.js'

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

t.test("a detached call can call back into its own entity, and outlive the method's deadline", async (t) => {
  let later: Promise<unknown> | undefined
  const cluster = await Cluster.of(({ sleep }) =>
    defineEntity('room', {
      methods: {
        begin() {
          later = callBack()
          return sleep(50)
        },
        slow: () => sleep(2_000).then(() => 'done'),
      },
    }),
  )
  const callBack = (): Promise<unknown> => cluster.at(0).get('a', { detached: true }).slow()
  await cluster.until(cluster.at(0).get('a', { timeout: 1_000 }).begin())
  t.equal(await cluster.until(later!), 'done')
})

t.test('an entity with maxPending pending calls does not block calls to other entities', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1, work: { maxPending: 30 } })
  const entities = cluster.at(0)
  const full = Promise.all(keysOf(30).map(() => entities.get('full').add(100)))
  await t.rejects(entities.get('full').add(), {
    code: 'ERR_OVERLOAD',
    maybeExecuted: false,
    message: /30 of them for counter "full"/,
  })
  t.equal((await cluster.until(Promise.all(keysOf(10).map(() => entities.get('other').add())))).at(-1), 10)
  await cluster.until(full)
})

t.test('calls that share a signal add only one listener to it', async (t) => {
  const cluster = await Cluster.of(counter)
  const { signal } = new AbortController()
  const calls = Promise.all(keysOf(30).map((key) => cluster.at(0).get(key, { signal }).add(500)))
  t.equal(getEventListeners(signal, 'abort').length, 1, 'while they look for owners')
  await cluster.sim.run(250)
  t.equal(getEventListeners(signal, 'abort').length, 1, 'while they run')
  await cluster.until(calls)
  t.equal(getEventListeners(signal, 'abort').length, 0)
})
