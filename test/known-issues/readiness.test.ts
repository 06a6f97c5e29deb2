import t, { type Test } from 'tap'
import type { Telepathine } from '../../lib/index.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { CheckingTransport, World } from '../fixtures/world.js'

const [a, b, c] = ['10.0.0.1:9000', '10.0.0.2:9000', '10.0.0.3:9000']

/** Creates a network in virtual time, on which every peer has the same seeds. */
function deployment(t: Test, seeds: readonly string[]) {
  const world = new World()
  t.teardown(() => world.stop())
  const start = (name: string, cluster: 'production' | 'typo'): Telepathine => {
    const options = { address: name.split(':')[0], cluster, transport: new CheckingTransport(world) }
    return world.peer(9_000, seeds, options).start()
  }
  /** Makes a running peer reachable at an additional address. */
  const alias = (address: string, peer: Telepathine): void =>
    void world.transports.set(address, world.transports.get(peer.name)!)
  return { world, start, alias }
}

/** The condition that `/readyz` checks. */
const isReady = (peer: Telepathine): boolean =>
  peer.isComplete && getPeerPort(peer).state.seedRejections.notReadyReason === undefined
const countRejectingSeeds = (peer: Telepathine): number => getPeerPort(peer).state.seedRejections.active.length

t.test('known issue: Wrong readiness next to a misconfigured peer', async (t) => {
  await t.test('a healthy lone founder becomes unready', async (t) => {
    /** Starts the healthy peers, and the misconfigured ones `ageMs` later. Returns the first healthy peer. */
    const disturb = async (healthy: readonly string[], ageMs: number, misconfigured: readonly string[]) => {
      const { world, start } = deployment(t, [...healthy, ...misconfigured])
      const peer = healthy.map((name) => start(name, 'production'))[0]!
      await world.run(ageMs)
      t.ok(isReady(peer), 'the healthy peer is ready at first')
      const others = misconfigured.map((name) => start(name, 'typo'))
      await world.run(40_000)
      t.equal(countRejectingSeeds(peer), misconfigured.length, 'every misconfigured peer rejects it')
      return { world, peer, others }
    }
    const young = await disturb([a], 10_000, [b])
    t.notOk(isReady(young.peer), 'one misconfigured peer makes a 10 s old founder unready')
    t.notOk(isReady((await disturb([a], 40_000, [b, c])).peer), 'two make a 40 s old founder unready')

    const replicas = [a, '10.0.0.4:9000']
    t.ok(isReady((await disturb(replicas, 10_000, [b])).peer), 'workaround: a young peer with a replica stays ready')
    t.ok(isReady((await disturb(replicas, 40_000, [b, c])).peer), 'workaround: so does one that two peers reject')
    await young.world.settle(young.others[0]!.stop())
    await young.world.run(31_000)
    t.ok(isReady(young.peer), 'workaround: the founder is ready again 30 s after the misconfigured peer has stopped')

    const withTwoAddresses = async (seeds: readonly string[]): Promise<Telepathine> => {
      const { world, start, alias } = deployment(t, seeds)
      const peer = start(a, 'production')
      await world.run(40_000)
      const misconfigured = start(b, 'typo')
      await world.run(10)
      alias(c, misconfigured)
      await world.run(40_000)
      return peer
    }
    t.notOk(isReady(await withTwoAddresses([a, b, c])), 'one peer that is listed under two addresses counts as two')
    t.ok(isReady(await withTwoAddresses([a, b])), 'workaround: the founder stays ready if that peer is listed once')
  })

  await t.test('a misconfigured peer stays ready', async (t) => {
    /** Starts misconfigured peers that reach no healthy seed for 40 s. Returns the first one, 40 s after that. */
    const isolate = async (misconfigured: readonly string[], healthy: readonly string[], listed = healthy) => {
      const { world, start, alias } = deployment(t, [...misconfigured, ...listed])
      const peer = misconfigured.map((name) => start(name, 'typo'))[0]!
      await world.run(40_000)
      const seeds = healthy.map((name) => start(name, 'production'))
      await world.run(10)
      for (const [i, seed] of seeds.entries()) alias(listed[i]!, seed)
      await world.run(40_000)
      return { isReady: isReady(peer), rejectedBy: countRejectingSeeds(peer) }
    }
    t.strictSame(await isolate([a], [b]), { isReady: true, rejectedBy: 1 }, 'it is ready although its seed rejects it')
    t.strictSame(
      await isolate([a], [b, c], [b, '[fd00::3]:9000']),
      { isReady: true, rejectedBy: 1 },
      'two seeds count as one if only one of them is listed by its IPv6 address',
    )
    t.strictSame(
      await isolate([a, '10.0.0.4:9000'], [b, c]),
      { isReady: true, rejectedBy: 2 },
      'it is ready although two seeds reject it, if a peer with the same mistake has joined it',
    )

    t.strictSame(
      await isolate([a], [b, c]),
      { isReady: false, rejectedBy: 2 },
      'workaround: it is unready if it replaces one of three replicas that are listed in the same format',
    )
  })
})
