import t from 'tap'
import { defineEntity, type Entities } from '../../../lib/entities/index.js'
import { Cluster, counter, keysOf, type Place } from '../fixtures/cluster.js'

async function allKeys(
  entities: Pick<Entities, 'keys'>,
  limit: number,
  between = (): unknown => undefined,
): Promise<string[]> {
  const all: string[] = []
  for (let page = await entities.keys({ limit }); ; page = await entities.keys({ limit, from: page.next })) {
    all.push(...page.keys)
    if (page.next === undefined) return all
    await between()
  }
}

for (const hasQueue of [true, false]) {
  t.test(`keys() lists each stored key once, even while shards move (queue: ${hasQueue})`, async (t) => {
    const cluster = await Cluster.of(counter, { hasQueue, peers: 2 })
    const keys = [...keysOf(60), '\0', 'a/b', '🍵']
    await cluster.until(
      Promise.all([...keys.map((key) => cluster.at(0).get(key).add()), cluster.at(0).get('no').read()]),
    )
    cluster.options = { hasQueue: false, entities: { host: false } }
    const { entities } = cluster.add()
    await cluster.sim.run(50)
    cluster.options = { hasQueue }
    const changes = [() => cluster.add(), () => void cluster.members[1]!.peer.stop()]
    t.strictSame((await cluster.until(allKeys(entities, 7, () => changes.shift()?.()))).sort(), keys.toSorted())
    t.match(await cluster.until(entities.keys({ limit: keys.length })), {
      keys: { length: keys.length },
      next: undefined,
    })
  })

  t.test(`read() neither opens the entity nor waits for a hung method (queue: ${hasQueue})`, async (t) => {
    const cluster = await Cluster.of((place) => counter(place, 100), { hasQueue, peers: 2 })
    const entities = cluster.at(0)
    await cluster.until(entities.get('tea').add())
    await cluster.sim.run(200)
    const stored = { state: { n: 1 }, version: 1, isKept: false }
    t.strictSame(await cluster.until(Promise.all([entities.read('tea'), entities.read('none')])), [stored, undefined])
    t.equal(cluster.log.length, 2)
    void Promise.allSettled([entities.get('tea').hang()])
    t.strictSame(await cluster.until(entities.read('tea', { timeout: 100 })), stored)
  })

  t.test(`delete() runs in order with other calls, and never opens the entity (queue: ${hasQueue})`, async (t) => {
    let isBroken = false
    const define = ({ note, sleep }: Place) =>
      defineEntity('log', {
        state: (): string[] => [],
        idleMS: 1_000,
        open() {
          if (isBroken) throw new Error('a bad state')
        },
        close: ({ state }, reason) => (note(reason), state.push(reason)),
        methods: { add: async (entity) => (await sleep(10), entity.state.push('add')) },
      })
    const cluster = await Cluster.of(define, { hasQueue, peers: 2 })
    const [entities, heard] = [cluster.at(0), await cluster.listen(0, 'a')]
    const add = () => entities.get('a').add()
    t.strictSame(await cluster.until(Promise.all([add(), add(), entities.delete('a'), add()])), [1, 2, true, 1])
    await cluster.sim.run(1_100)
    t.strictSame([cluster.log, heard], [['idle', 'idle'], ['missed']])
    isBroken = true
    t.strictSame(await cluster.until(Promise.all([entities.delete('a'), entities.delete('a')])), [true, false])
    t.strictSame(await cluster.until(entities.keys()), { keys: [], next: undefined })
    t.equal(cluster.at(0).stats.open + cluster.at(1).stats.open, 0)
  })
}

t.test('keys(), read() and delete() reject with a distinct error code for each kind of failure', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const entities = cluster.at(0)
  for (const options of [{ limit: 0 }, { limit: 1_001 }, { from: '' }, { from: 'key 1' }, { from: 5 as never }]) {
    await t.rejects(entities.keys(options), { code: 'ERR_OPTION' })
  }
  for (const call of [entities.read(''), entities.delete(5 as never)]) await t.rejects(call, { code: 'ERR_KEY' })
  await cluster.until(entities.get('a').add())
  cluster.queue.setFaults({ isAway: true })
  t.match(await cluster.failure(entities.keys()), { code: 'ERR_QUEUE' })
  t.match(await cluster.failure(entities.read('a')), { code: 'ERR_QUEUE' })
  await cluster.sim.run(5_000)
  t.match(await cluster.failure(entities.keys()), { code: 'ERR_TIMEOUT', message: /cannot use their queue/ })
  await cluster.until(entities.stop())
  await t.rejects(entities.keys(), { code: 'ERR_STOPPED' })
})
