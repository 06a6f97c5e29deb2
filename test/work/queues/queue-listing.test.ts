import t from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import type { EnginePeerRegistry } from '../../../lib/queue/engine.js'
import { Dispatcher, openQueue, Queue } from '../../../lib/work/index.js'
import { Simulation } from '../../../simulation/index.js'
import { World } from '../../fixtures/world.js'

/** Creates an in-memory queue whose peer registry (the engine's `directory`) is supplied by the test. */
async function queueWith(directory: Partial<EnginePeerRegistry>): Promise<Queue> {
  const { engine } = await openQueue('memory:')
  const whole = { announce: async () => undefined, peers: async () => [], localAddress: async () => undefined }
  return new Queue('memory:', Object.assign(engine, { directory: { ...whole, ...directory } }))
}

t.test('peers that start together and read an empty peer list find each other before the next poll', async (t) => {
  // Test both orders: each peer's first read of the peer list finishes before its own registration, or after it.
  for (const lookMs of [1, 200]) {
    const world = new World()
    const listed: string[] = []
    const after = <T>(ms: number, act: () => T): Promise<T> =>
      new Promise((resolve) => world.clock.after(ms, () => resolve(act())))
    const directory = {
      announce: (peer: string) => after(100, () => void listed.push(peer)),
      peers: () => ((seen) => after(lookMs, () => seen))([...listed]),
    }
    const queues = await Promise.all([1, 2, 3].map(() => queueWith(directory)))
    const peers = queues.map((queue) => world.peer(0, () => queue.peers()))
    const dispatchers = peers.map((peer, at) => new Dispatcher(peer.start(), { queue: queues[at] as Queue }))
    await world.run(2_000)
    for (const peer of peers) t.equal(peer.livePeers().length, 2)
    await world.settle(Promise.all(dispatchers.map((work) => work.stop({ grace: 0 }))))
  }
})

t.test("a peer retries adding itself to the queue's peer list until it succeeds or the dispatcher stops", async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [first, second] = sim.peers as [Telepathine, Telepathine]
  const tries: string[] = []
  const announce = async (peer: string): Promise<void> => {
    tries.push(peer)
    if (peer === second.name || tries.length < 4) throw new Error('down')
  }
  const count = ({ name }: Telepathine): number => tries.filter((peer) => peer === name).length
  const listed = new Dispatcher(first, { queue: await queueWith({ announce }) })
  const unlisted = new Dispatcher(second, { queue: await queueWith({ announce }) })
  await sim.run(5_500)
  t.ok(count(first) > 1 && count(first) < 4)
  t.equal(count(second), 6)
  await Promise.all([listed.stop({ grace: 0 }), unlisted.stop({ grace: 0 })])
  await sim.run(5_000)
  t.equal(count(second), 6)
})

t.test('queue.peers() rejects on an engine other than PostgreSQL', async (t) => {
  const message = 'queue.peers() requires a queue on PostgreSQL (postgres:)'
  await t.rejects((await openQueue('memory:')).peers(), { code: 'ERR_OPTION', message })
})
