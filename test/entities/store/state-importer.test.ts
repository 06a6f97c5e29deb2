import t, { type Test } from 'tap'
import { encodeState, getGroupNames } from '../../../lib/entities/store/formats.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { Cluster, counter, keysOf, openedTwice } from '../fixtures/cluster.js'

const keys = keysOf(30)

/** Creates hosts without a queue, whose counters all have the value 1. */
async function inMemory(peers = 2) {
  const cluster = await Cluster.of(counter, { peers, hasQueue: false })
  const { sim, queue } = cluster
  const started = async (index: number): Promise<void> => {
    while (!getPeerPort(sim.peers[index]!).isRunning) await sim.run(0.1)
  }
  const callAll = (index: number, method: 'add' | 'read') =>
    Promise.all(keys.map((key) => cluster.at(index).get(key)[method]()))
  const results = async (index: number, method: 'add' | 'read') => {
    await started(index)
    return [...new Set(await cluster.until(callAll(index, method)))]
  }
  await results(0, 'add')
  return { cluster, sim, queue, started, callAll, results, addQueueHost: () => cluster.install(sim.add(), queue) }
}

/** Declares a test whose hosts are expected to warn that they are on standby. */
function test(name: string, run: (t: Test) => Promise<void>): void {
  void t.test(name, async (t) => void (await captureWarnings(() => run(t))))
}

test('states and keepOpen() move into an added queue, even if its host is called as it starts', async (t) => {
  const { cluster, sim, results, addQueueHost } = await inMemory()
  await cluster.until(cluster.at(0).get('kept').keep(true))
  addQueueHost()
  t.strictSame(await results(2, 'add'), [2])
  await cluster.until(Promise.all([cluster.at(0).stop(), cluster.at(1).stop()]))
  t.strictSame(openedTwice(cluster.log), [])
  cluster.install(sim.restart(2), cluster.queue)
  await sim.run(6_000)
  t.equal(cluster.at(2).stats.open, 1)
  t.strictSame(await results(2, 'read'), [2])
  t.strictSame(cluster.errors, [])
})

test('a host with a queue opens no entity while a slow initial sync hides the other hosts', async (t) => {
  const { cluster, sim, results, addQueueHost } = await inMemory(1)
  // The next host's advertisements follow these keys in its log.
  const peer = sim.add()
  for (let n = 0; n < 200; n++) peer.set(`key ${n}`, 'x'.repeat(30_000))
  cluster.install(peer)
  await sim.run(5_000)
  await cluster.until(cluster.at(0).stop())
  sim.network.set({ latencyMs: [25, 25] })
  addQueueHost()
  t.strictSame(await results(2, 'read'), [1])
})

test('a host with a queue waits for the states of a host that is already stopping', async (t) => {
  const { cluster, sim, started, results, addQueueHost } = await inMemory(1)
  const slow = cluster.at(0).get(keys[0]!).add(3_000)
  await sim.run(10)
  const stopped = cluster.at(0).stop()
  addQueueHost()
  await started(1)
  const read = cluster.at(1).get(keys[0]!).read()
  await cluster.until(Promise.all([slow, stopped]))
  t.equal(await cluster.until(read), 2)
  t.strictSame(await results(1, 'read'), [2, 1])
})

test('no state is lost if the queue is slow and flaky during the move', async (t) => {
  const { cluster, sim, queue, results, addQueueHost } = await inMemory()
  queue.setFaults({ failures: 0.3, latencyMs: [5, 50] })
  addQueueHost()
  await sim.run(5_000)
  queue.setFaults({})
  t.strictSame(await results(0, 'read'), [1])
  t.equal(cluster.at(2).stats.open, keys.length)
  t.strictSame(cluster.errors, [])
})

test('keys() waits for the states that are still in memory', async (t) => {
  const { cluster, sim, addQueueHost } = await inMemory()
  const slow = cluster.at(0).get(keys[0]!).add(3_000)
  await sim.run(10)
  const { entities } = addQueueHost()
  await sim.run(1_000)
  t.equal((await cluster.until(entities.keys())).keys.length, keys.length)
  await slow
})

test('after the only host with a queue is gone, calls wait for the next one instead of finding no state', async (t) => {
  const { cluster, sim, results, addQueueHost } = await inMemory()
  addQueueHost()
  await sim.run(3_000)
  sim.crash(2)
  await sim.run(10_000)
  const error = await cluster.failure(cluster.at(0).get(keys[0]!, { timeout: 2_000 }).read())
  t.match(error, { code: 'ERR_TIMEOUT', maybeExecuted: false })
  addQueueHost()
  t.strictSame(await results(0, 'read'), [1])
})

test('stop() rejects if the queue could not store the states in time', async (t) => {
  const { cluster, sim, addQueueHost } = await inMemory(1)
  const values = cluster.valuesOf(addQueueHost().peer)
  const replace = values.replace.bind(values)
  values.replace = (group, ...rest) =>
    group.endsWith('/states') ? Promise.reject(new Error('disk full')) : replace(group, ...rest)
  await sim.run(3_000)
  t.match(await cluster.failure(cluster.at(0).stop()), { code: 'ERR_TIMEOUT', message: /handing off 30 states/ })
})

test('a stopping host waits for the next host with a queue if the first one died during the move', async (t) => {
  const { cluster, sim, results, addQueueHost } = await inMemory(1)
  const values = cluster.valuesOf(addQueueHost().peer)
  const replace = values.replace.bind(values)
  values.replace = (group, ...rest) => (group.endsWith('/states') ? new Promise(() => {}) : replace(group, ...rest))
  await sim.run(1_000)
  sim.crash(1)
  await sim.run(10_000)
  const stopped = cluster.at(0).stop({ grace: 20_000 })
  await sim.run(5_000)
  addQueueHost()
  await cluster.until(stopped)
  t.strictSame(await results(2, 'read'), [1])
})

test('a stopping host waits for a queue whose first host left before any entity had closed', async (t) => {
  const { cluster, sim, results, addQueueHost } = await inMemory(1)
  const slow = Promise.all(keys.map((key) => cluster.at(0).get(key).add(12_000)))
  addQueueHost()
  await sim.run(1_000)
  sim.crash(1)
  await cluster.until(slow)
  const stopped = cluster.at(0).stop({ grace: 20_000 })
  await sim.run(5_000)
  addQueueHost()
  await cluster.until(stopped)
  t.strictSame(await results(2, 'read'), [2])
})

test('the queue keeps its own state for a key, and the discarded one causes an error', async (t) => {
  const { cluster, queue, results, addQueueHost } = await inMemory()
  const { states } = getGroupNames('counter')
  const seven = { version: 1, isKept: false, bytes: Buffer.from('81a16e07', 'hex') }
  await cluster.until(queue.engine.values!.replace(states, keys[0]!, 0, encodeState({ token: 1, state: seven })))
  await cluster.until(queue.engine.values!.replace(states, keys[1]!, 0, encodeState({ token: 1, state: undefined })))
  addQueueHost()
  t.strictSame(await results(2, 'read'), [7, 1])
  t.match(cluster.errors, [{ code: 'ERR_QUEUE', message: /had in memory were discarded/ }])
  t.equal(cluster.errors.length, 1)
})

for (const peers of [1, 3]) {
  test(`entities move into a queue that their running peer gets later, with ${peers} of them`, async (t) => {
    const { cluster, sim, queue, callAll, results } = await inMemory(peers)
    const running = callAll(0, 'add')
    for (const peer of sim.peers) {
      void new Dispatcher(peer, { queue })
      t.equal((await results(0, 'add')).length, 1)
    }
    await cluster.until(running)
    t.strictSame(openedTwice(cluster.log), [])
    for (const index of sim.peers.keys()) sim.crash(index)
    cluster.install(sim.restart(0), queue)
    t.strictSame(await results(0, 'read'), [2 + peers])
    t.strictSame(cluster.errors, [])
  })
}

test('states are stored if the peer stops right after it gets its queue', async (t) => {
  const { cluster, sim, queue, results } = await inMemory(1)
  queue.setFaults({ latencyMs: [20, 20] })
  void new Dispatcher(sim.peers[0]!, { queue })
  await cluster.until(sim.peers[0]!.stop())
  cluster.install(sim.restart(0), queue)
  t.strictSame(await results(0, 'read'), [1])
})

test("a queue that a peer gets later doesn't displace the one that other hosts use", async (t) => {
  const { cluster, sim, results, addQueueHost } = await inMemory(1)
  addQueueHost()
  await sim.run(3_000)
  void new Dispatcher(sim.peers[0]!, { queue: await openQueue('memory:') })
  await sim.run(3_000)
  t.strictSame(await results(0, 'read'), [1])
})

test("entities stay in memory if their peer later gets a queue that can't store them", async (t) => {
  const { sim, queue, results } = await inMemory(1)
  Reflect.deleteProperty(queue.of(sim.peers[0]!).engine, 'values')
  void new Dispatcher(sim.peers[0]!, { queue })
  t.strictSame(await results(0, 'add'), [2])
})
