/** Tests `workers(name, { key })` and the `workers:change` event. */
import t from 'tap'
import { defineEntity, Entities } from '../../lib/entities/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'

const keys = Array.from({ length: 30 }, (_, i) => `key ${i}`)

async function clusterOf(workers: number) {
  const sim = new Simulation({ peers: workers + 1 })
  const [client, ...others] = sim.peers.map((peer) => new Dispatcher(peer))
  const changes: string[] = []
  sim.peers[0]!.on('workers:change', (name) => changes.push(name))
  const withdraw = others.map((work, i) => work.serve('crawl', () => sim.peers[i + 1]!.name))
  await sim.run(3_000)
  return { sim, client: client!, others, withdraw, changes }
}

t.test("a key's worker comes first, and the next one takes over", async (t) => {
  const { sim, client, withdraw } = await clusterOf(4)
  const orders = keys.map((key) => client.workers('crawl', { key }).map(({ peer }) => peer))
  const gone = new Set<string>()
  for (const [i, stop] of withdraw.entries()) {
    const served = Promise.all(keys.map((key) => client.request('crawl', null, { select: { key } })))
    await sim.run(1_000)
    const expected = orders.map((order) => order.find((peer) => !gone.has(peer)))
    t.strictSame(await served, expected)
    gone.add(sim.peers[i + 1]!.name)
    void stop()
    await sim.run(2_000)
  }
  t.strictSame(client.workers('crawl', { key: 'a' }), [])
})

t.test('workers:change reports each change to the list, and nothing else', async (t) => {
  const { sim, client, others, withdraw, changes } = await clusterOf(3)
  const room = defineEntity('room', { state: () => 0, methods: { read: ({ state }) => state } })
  const steps: [string, () => unknown, string[]][] = [
    ['a call', () => client.request('crawl'), []],
    ['an entity host', () => new Entities(others[0]!, room), []],
    ['a local service', () => client.serve('own', () => 1), ['own']],
    ['a withdrawal', () => withdraw[0]!(), ['crawl']],
    ['a crash', () => sim.crash(2), ['crawl']],
    ['a shutdown', () => sim.peers[3]!.stop(), ['crawl']],
  ]
  t.strictSame([...new Set(changes)], ['crawl'])
  for (const [name, step, expected] of steps) {
    changes.length = 0
    step()
    await sim.run(20_000)
    t.strictSame(changes, expected, name)
  }
})

t.test('a missing or mistyped key is rejected', async (t) => {
  const { client } = await clusterOf(1)
  for (const select of ['a', null, {}, { key: 1 }, { key: undefined }, { key: 'a', tags: [] }])
    t.throws(() => client.workers('crawl', select as never), { code: 'ERR_OPTION', message: /option/ })
})
