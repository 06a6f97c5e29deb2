/** Tests when `stop()` rejects because a map or counter write has no copy on another peer. */
import t, { type Test } from 'tap'
import { errorCodeOf } from '../../../lib/common/thrown.js'
import type { Telepathine, TelepathineOptions } from '../../../lib/index.js'
import { Simulation } from '../../../simulation/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { World } from '../../fixtures/world.js'

const lost = 'ERR_PEER_LOST'

/** Registers a test that ignores the warnings about lost writes. */
function test(name: string, body: (t: Test) => Promise<unknown>): void {
  void t.test(name, (t) => captureWarnings(async () => void (await body(t))))
}

function outcomeOf(stopped: Promise<void>): Promise<unknown> {
  return stopped.then(() => 'resolved', errorCodeOf)
}

async function cluster(peers: number, options: TelepathineOptions = {}) {
  const sim = new Simulation({ peers, options })
  await sim.run(3_000)
  const peer = (index: number): Telepathine => sim.peers[index]!
  return { sim, peer, stop: (index: number) => outcomeOf(peer(index).stop()) }
}

const writes: Record<string, [outcome: string, write: (peer: Telepathine) => unknown]> = {
  'a map entry': [lost, (peer) => peer.map('m').set('new', 1)],
  'a deletion': [lost, (peer) => peer.map('m').delete('old')],
  'clear()': [lost, (peer) => peer.map('m').clear()],
  'a counter increment': [lost, (peer) => peer.counter('c').add()],
  'a counter deletion': [lost, (peer) => peer.counter('c').delete()],
  'a default': ['resolved', (peer) => peer.map('m').setDefault('new', 1)],
  'a key, an event and presence': [
    'resolved',
    (peer) => [peer.set('k', 1), peer.say('e'), peer.presence('p').track('a')],
  ],
}
for (const [name, [outcome, write]] of Object.entries(writes)) {
  test(`stop() of a partitioned peer after ${name}: ${outcome}`, async (t) => {
    const { sim, peer, stop } = await cluster(3)
    peer(2).map('m').set('old', 1)
    peer(2).counter('c').add()
    await sim.run(5_000)
    sim.partition([2])
    write(peer(2))
    t.equal(await stop(2), outcome)
  })
}

test('if an explicit timeoutMS expires, the error code is ERR_TIMEOUT even if a write has no other copy', async (t) => {
  const { sim, peer } = await cluster(2)
  sim.partition([1])
  peer(1).map('m').set('key', 1)
  await t.rejects(peer(1).stop({ timeoutMS: 500 }), { code: 'ERR_TIMEOUT', message: /no running peer has confirmed/ })
})

test('a write that is saved to disk is not lost', async (t) => {
  const { sim, peer, stop } = await cluster(2, { persistShared: 'data' })
  sim.partition([1])
  peer(1).map('m').set('key', 1)
  t.equal(await stop(1), 'resolved')
})

test('each stop() after a rejection judges the same writes again', async (t) => {
  const { sim, peer, stop } = await cluster(2)
  sim.partition([0])
  peer(0).map('m').set('key', 1)
  t.equal(await stop(0), lost)
  peer(0).start()
  await sim.run(10_000)
  t.equal(await stop(0), lost, 'still partitioned')
  sim.heal()
  peer(0).start()
  await sim.run(3_000)
  t.strictSame([await stop(0), peer(1).map('m').get('key')], ['resolved', 1])
  sim.partition([0])
  peer(0).start()
  await sim.run(10_000)
  t.equal(await stop(0), 'resolved', 'nothing new to lose')
})

test('the receipt of a peer that is leaving is not a copy', async (t) => {
  const { sim, peer, stop } = await cluster(3)
  sim.partition([0])
  peer(1).set('key', 'keeps this peer waiting for peer 0')
  const leaving = stop(1)
  await sim.run(0)
  peer(2).map('m').set('key', 1)
  t.equal(await stop(2), lost)
  await leaving
})

test('the last peer on the small side of a partition reports the writes that were handed to it', async (t) => {
  const { sim, peer, stop } = await cluster(3)
  sim.partition([0])
  peer(2).map('m').set('key', 1)
  t.strictSame([await stop(2), await stop(1)], ['resolved', lost])
})

test('a peer that has forgotten its members remembers whether they left or became unreachable', async (t) => {
  for (const isPartitioned of [false, true]) {
    const { sim, peer, stop } = await cluster(2, { forgetAfterMS: 1_000 })
    if (isPartitioned) sim.partition([1])
    else await stop(0)
    await sim.run(60_000)
    t.strictSame(peer(1).allPeers(), [])
    peer(1).map('m').set('key', 1)
    t.equal(await stop(1), isPartitioned ? lost : 'resolved')
  }
})

test('a peer that has met nobody is the last member only if it could be the first', async (t) => {
  const [own, other] = ['127.0.0.1:9000', '127.0.0.1:9001']
  const cases: [string, Parameters<World['peer']>[1], whileStarting: string, afterJoining: string][] = [
    ['no seeds', [], 'resolved', 'resolved'],
    ['only itself', [own], 'resolved', 'resolved'],
    ['itself and another', [own, other], lost, 'resolved'],
    ['another', [other], lost, lost],
    ['a function that lists nobody', () => [], lost, 'resolved'],
    ['a function that lists itself and another', () => [own, other], lost, 'resolved'],
    ['a function that lists another', () => [other], lost, lost],
    ['a function that fails', () => Promise.reject(new Error('down')), lost, lost],
  ]
  for (const [name, seeds, ...expected] of cases) {
    const outcomes = []
    for (const waitMs of [0, 10_000]) {
      const world = new World()
      const peer = world.peer(9000, seeds).on('error', () => undefined)
      peer.map('m').set('key', 1)
      peer.start()
      if (waitMs > 0) await world.run(waitMs)
      outcomes.push(await outcomeOf(world.settle(peer.stop())))
    }
    t.strictSame(outcomes, expected, name)
  }
})

test('stop() during startup resolves after setDefault()', async (t) => {
  const world = new World()
  const peer = world.peer(0, ['127.0.0.1:9000'])
  peer.map('m').setDefault('key', 1)
  t.equal(await outcomeOf(world.settle(peer.start().stop())), 'resolved')
})
