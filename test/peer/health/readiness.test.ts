/** Tests how `joined()` settles when the peer can't become complete. */
import { getEventListeners } from 'node:events'
import t from 'tap'
import type { JoinedOptions, Telepathine } from '../../../lib/index.js'
import { explainNotReady, findJoinFailure } from '../../../lib/peer/health/readiness.js'
import type { ClusterState } from '../../../lib/peer/state.js'
import { Simulation } from '../../../simulation/index.js'
import { CheckingTransport, World } from '../../fixtures/world.js'

process.removeAllListeners('warning')

/** Calls `joined()`, and returns an object that shows how it has settled so far. */
function watch(peer: Telepathine, options?: JoinedOptions): { state: string; message?: string } {
  const outcome = { state: 'pending' }
  peer.joined(options).then(
    () => (outcome.state = peer.isComplete ? 'complete' : 'incomplete'),
    ({ code, message }: { code: string; message: string }) => Object.assign(outcome, { state: code, message }),
  )
  return outcome
}

function startIn(world: World, cluster: string, port: number, seeds: string[]): Telepathine {
  return world.peer(port, seeds, { cluster, transport: new CheckingTransport(world) }).start()
}

t.test('joined() rejects after 90 s without data, and a later call gets the data', async (t) => {
  const world = new World()
  const peer = world.peer(0, [':9000'], { logger: { info() {}, warn() {} } })
  const first = watch(peer)
  peer.start()
  await world.run(89_000)
  t.equal(first.state, 'pending')
  await world.run(4_000)
  t.equal(first.state, 'ERR_TIMEOUT')
  t.match(
    first.message,
    /no progress for 90 s: .* check the seeds .* Seeds: 127.0.0.1:9000 \(nothing is listening there\)$/,
  )
  const second = watch(peer)
  await world.run(500)
  t.equal(second.state, 'pending', 'a retry loop does not spin')
  await world.run(500)
  t.equal(second.state, 'ERR_TIMEOUT')

  world.peer(9000).start().map('m').set('k', 1)
  await world.until(() => peer.isComplete)
  t.equal((await world.settle(peer.joined())).map('m').get('k'), 1)
  await world.stop()
})

t.test('joined() times out behind a seed that responds and writes, but is waiting for its own seeds', async (t) => {
  const world = new World()
  const seed = world.peer(9001, () => Promise.reject(new Error('down'))).on('error', () => {})
  seed.start().every(200, () => seed.map('m').set('k', world.now))
  const outcome = watch(world.peer(0, [':9001']).start())
  await world.run(93_000)
  t.match(outcome, { state: 'ERR_TIMEOUT', message: /Seeds: 127.0.0.1:9001 \(connected\)$/ })
})

t.test('the default limit is measured from the last data, if the donor is lost during the sync', async (t) => {
  const sim = new Simulation({ peers: 1 })
  for (let i = 0; i < 1_000; i++) sim.peers[0]!.set(`k${i}`, 'x'.repeat(1_000))
  await sim.run(2_000)
  const outcome = watch(sim.add())
  sim.network.throttle(1, { receiveBytesPerSecond: 20_000 })
  await sim.run(30_000)
  sim.partition([0])
  await sim.run(80_000)
  t.equal(outcome.state, 'pending')
  await sim.run(15_000)
  t.match(outcome, { state: 'ERR_TIMEOUT', message: /has only part of the state/ })
})

t.test('the timeout option replaces the default limit', async (t) => {
  const world = new World()
  const peer = world.peer(0, [':9000']).start()
  const outcomes = [3_000, 100_000, 0, Infinity].map((timeout) => watch(peer, { timeout }))
  const states = (): string[] => outcomes.map(({ state }) => state)
  await world.run(3_000)
  t.match(outcomes[0], { state: 'ERR_TIMEOUT', message: /timed out after 3000 ms: .* Seeds: 127.0.0.1:9000/ })
  await world.run(96_000)
  t.strictSame(states(), ['ERR_TIMEOUT', 'pending', 'pending', 'pending'])
  await world.run(1_000)
  t.strictSame(states(), ['ERR_TIMEOUT', 'ERR_TIMEOUT', 'pending', 'pending'])
  world.peer(9000).start()
  await world.run(5_000)
  t.strictSame(states(), ['ERR_TIMEOUT', 'ERR_TIMEOUT', 'complete', 'complete'])
  await world.stop()
})

t.test('the timeout option also applies before start()', async (t) => {
  const world = new World()
  const message = /timed out after 10 ms: it has not started$/
  await t.rejects(world.settle(world.peer().joined({ timeout: 10 })), { code: 'ERR_TIMEOUT', message })
  await world.stop()
})

t.test('an error lists at most 16 seeds', async (t) => {
  const world = new World()
  const seeds = Array.from({ length: 20 }, (_, i) => `:${9000 + i}`)
  const joined = world.peer(0, seeds).start().joined({ timeout: 100 })
  await t.rejects(world.settle(joined), { message: /:9015 \(no response\) and 4 more$/ })
  await world.stop()
})

t.test('a signal ends the wait, but not the join', async (t) => {
  const world = new World()
  const peer = world.peer(0, [':9000']).start()
  const controller = new AbortController()
  const joined = peer.joined({ signal: controller.signal })
  controller.abort('enough')
  await t.rejects(joined, { name: 'AbortError', code: 'ERR_ABORTED', cause: 'enough' })
  world.peer(9000).start()
  await world.settle(peer.joined())
  await t.rejects(peer.joined({ signal: controller.signal }), { code: 'ERR_ABORTED' }, 'even if the peer is complete')
  await world.stop()
})

t.test('joined() leaves no timer or abort listener behind, however it ends', async (t) => {
  const world = new World()
  const timers = new Set<object>()
  const after = (ms: number, run: () => void): (() => void) => {
    const cancel = world.clock.after(ms, () => (timers.delete(cancel), run()))
    timers.add(cancel)
    return () => (timers.delete(cancel), cancel())
  }
  const clock = { ...world.clock, after }
  const [waiting, founder] = [world.peer(0, [':9000'], { clock }).start(), world.peer(0, [], { clock }).start()]
  const { signal } = new AbortController()
  const outcomes = [
    watch(founder, { timeout: 60_000, signal }),
    watch(waiting, { timeout: 100, signal }),
    watch(waiting, { timeout: 60_000, signal }),
  ]
  await world.run(5_500)
  await world.stop()
  t.strictSame(
    outcomes.map(({ state }) => state),
    ['complete', 'ERR_TIMEOUT', 'ERR_STOPPED'],
  )
  t.strictSame([timers.size, getEventListeners(signal, 'abort')], [0, []])
})

for (const seedDelayMs of [0, 40_000]) {
  t.test(`joined() rejects with ERR_DENIED if a seed that starts after ${seedDelayMs} ms rejects it`, async (t) => {
    const world = new World()
    const peer = startIn(world, 'typo', 0, [':9000'])
    const outcomes = [watch(peer), watch(peer, { timeout: Infinity })]
    await world.run(seedDelayMs)
    startIn(world, 'production', 9000, [])
    await world.run(6_500)
    const message = /127.0.0.1:9000 rejects this peer .* check the cluster.* Seeds: 127.0.0.1:9000 \(of another cluster/
    for (const outcome of outcomes) t.match(outcome, { state: 'ERR_DENIED', message })
    await world.stop()
  })
}

t.test('joined() resolves if one seed rejects the peer and another accepts it', async (t) => {
  const world = new World()
  startIn(world, 'typo', 9000, [])
  const outcome = watch(startIn(world, 'production', 0, [':9000', ':9001']))
  await world.run(3_000)
  startIn(world, 'production', 9001, [])
  await world.run(3_000)
  t.equal(outcome.state, 'complete')
  await world.stop()
})

t.test('joined() stays resolved on a founder that a misconfigured seed rejects later', async (t) => {
  const world = new World()
  const founder = await world.settle(startIn(world, 'production', 9001, [':9000', ':9001']).joined())
  startIn(world, 'typo', 9000, [])
  await world.until(() => !founder.isComplete)
  t.equal(await world.settle(founder.joined()), founder)
  await world.stop()
})

t.test('joined() waits again if a lone peer gets a seed that is down', async (t) => {
  const world = new World()
  const peer = await world.settle(world.peer().start().joined())
  peer.addPeer(':9000')
  const outcome = watch(peer)
  await world.run(89_000)
  t.equal(outcome.state, 'pending')
  await world.run(4_000)
  t.equal(outcome.state, 'ERR_TIMEOUT')
  await world.stop()
})

const stateOf = (view: Partial<ClusterState['view']>): ClusterState => ({ view, seedRejections: {} }) as ClusterState

t.test('a member that is too old fails a join without waiting, and the reason gives the upgrade step', async (t) => {
  const state = stateOf({ isComplete: false, hasJoined: false, hasTooOldMember: true })
  t.equal(findJoinFailure(state), 'ERR_DENIED')
  t.match(explainNotReady(state), { code: 'ERR_DENIED', reason: /upgrade all peers to 2.0.0 first/ })
})

t.test('a member that is too old does not affect a complete peer', async (t) => {
  const state = stateOf({ isComplete: true, hasTooOldMember: true })
  t.strictSame([findJoinFailure(state), explainNotReady(state)], [undefined, undefined])
})
