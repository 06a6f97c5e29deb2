/** Tests `peer.stopping`. */
import { once } from 'node:events'
import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'

async function pair() {
  const sim = new Simulation({ peers: 2 })
  const [peer, other] = [sim.peers[0]!, sim.peers[1]!]
  const [work, client] = [new Dispatcher(peer), new Dispatcher(other)]
  await sim.run(2_000)
  return { sim, peer, other, work, client }
}

t.test('the signal aborts after the drain, and a restarted peer has a new one', async (t) => {
  const { sim, peer } = await pair()
  const { stopping } = peer
  void peer.stop({ drainMS: 1_000 })
  await sim.run(900)
  t.equal(stopping.aborted, false)
  await sim.run(2_000)
  t.match(stopping.reason, { code: 'ERR_STOPPED' })
  t.equal(peer.stopping, stopping)
  peer.start()
  void peer.stop()
  peer.start()
  await sim.run(2_000)
  t.equal(peer.stopping.aborted, false)
})

t.test('it aborts on a peer that never ran', async (t) => {
  for (const peer of [new Telepathine(0), new Telepathine(0).start()]) {
    const { stopping } = peer
    await peer.stop()
    t.ok(stopping.aborted)
  }
})

t.test("a listener can write, and its stop() call doesn't change the grace period", async (t) => {
  const { sim, peer, other, work, client } = await pair()
  work.serve('slow', () => new Promise((resolve) => peer.after(9_000, () => resolve('done'))))
  await sim.run(500)
  const result = client.request('slow', null, { timeout: 20_000 })
  await sim.run(500)
  peer.stopping.addEventListener('abort', () => {
    peer.set('state', 'leaving')
    void peer.stop()
  })
  void peer.stop({ grace: 20_000 })
  await sim.run(10_000)
  t.equal(await result, 'done')
  t.equal(other.getRemote(peer.name, 'state'), 'leaving')
})

t.test('a handler that gives up ends the grace period, and its caller learns that the worker is gone', async (t) => {
  const { sim, peer, work, client } = await pair()
  work.serve('progress', async function* () {
    yield 1
    await once(peer.stopping, 'abort')
    peer.stopping.throwIfAborted()
  })
  // Node.js wraps the signal's reason in an AbortError.
  work.serve('poll', () => once(new EventTarget(), 'never', { signal: peer.stopping }))
  await sim.run(1_000)
  const stream = client.stream('progress')[Symbol.asyncIterator]()
  const calls = [stream.next().then(() => stream.next()), client.request('poll')]
  const failures = calls.map((call) => t.rejects(call, { code: 'ERR_PEER_LOST', maybeExecuted: true }))
  await sim.run(500)
  const stoppedAt = peer.stop({ grace: 20_000 }).then(() => sim.now())
  const startedAt = sim.now()
  await sim.run(21_000)
  await Promise.all(failures)
  t.ok((await stoppedAt) - startedAt < 2_000)
})
