import { cpSync, readFileSync, renameSync } from 'node:fs'
import { extname } from 'node:path'
import sinon from 'sinon'
import t, { type Test } from 'tap'
import { seededRandom } from '../../../../lib/common/pure/random.js'
import { getPeerPort } from '../../../../lib/peer/port.js'
import { Loader } from '../../../../lib/maps/persistence/loader.js'
import { SharedRegistry } from '../../../../lib/maps/shared.js'
import { loadRelease, present } from '../../../../simulation/release.js'
import { Simulation } from '../../../../simulation/index.js'
import { Disk } from '../../../../simulation/world/disk.js'
import { long } from '../../../fixtures/long.js'
import { releasedPackage } from '../../../fixtures/release.js'
import { AgingCluster, type AgingOptions } from '../../fixtures/aging.js'
import { contentOf, day, Disks, fill } from '../../fixtures/persistent.js'

process.removeAllListeners('warning')

const both = 'revoked,valid'
const setAside = /was not loaded, because the cluster has run on 30 days since it was saved/

/** Checks that a peer's old file is set aside with one error, and restores nothing. */
async function expectSetAside(t: Test, cluster: AgingCluster, index: number) {
  t.strictSame([await cluster.start(index), cluster.keys(0), cluster.errors.length], [['valid'], 'valid', 1])
  t.match(cluster.errors[0], setAside)
}

// ---- the cluster kept running

t.test('an outdated file is kept and reported, and its data can be recovered as the error says', async (t) => {
  const disks = new Disks(t)
  disks.collectsErrors = true
  const a = await disks.start('a')
  a.map('m').set('revoked', 1)
  await (await disks.start('b', [a])).stop()
  const [path] = disks.files('b') as [string]
  const bytes = readFileSync(path)
  a.map('m').delete('revoked')
  disks.pass(31 * day, a)
  const b = await disks.start('b', [a])
  t.strictSame([contentOf(b), b.isComplete, disks.errors.length], [{}, true, 1])
  t.match(disks.errors[0], { code: 'ERR_VALUE', path, message: setAside })
  await b.stop()
  await (await disks.start('b', [a])).stop()
  t.strictSame([contentOf(a), disks.errors.length], [{}, 1], 'the next start is normal')
  const kept = path.replace(/shared$/, 'outdated')
  t.ok(bytes.equals(readFileSync(kept)))
  cpSync(kept, kept.replace(disks.path('b'), disks.path('c')).replace(/outdated$/, 'shared'))
  t.strictSame(await disks.read('c'), { revoked: 1 })
})

t.test('the first seed sets its outdated file aside too', async (t) => {
  const cluster = await AgingCluster.create(2)
  await cluster.revokeWithout(0)
  await cluster.pass(31)
  await expectSetAside(t, cluster, 0)
})

t.test('uptime adds up across restarts of the whole cluster', async (t) => {
  const cluster = await AgingCluster.create(2)
  await cluster.revokeWithout(1)
  for (let i = 0; i < 4; i++) {
    await cluster.pass(8)
    await cluster.stop(0)
    await cluster.pass(5)
    await cluster.start(0)
  }
  await expectSetAside(t, cluster, 1)
})

t.test('uptime counts although the cluster was restarted with empty directories', async (t) => {
  const cluster = await AgingCluster.create(2)
  await cluster.pass(100)
  await cluster.stop(1, 0)
  cluster.machines[0]!.sharedDisk = new Disk(seededRandom(1))
  for (let i = 0; i < 2; i++) {
    await cluster.start(0)
    await cluster.pass(16)
    await cluster.stop(0)
  }
  await cluster.start(0)
  cluster.tokens(0).set('valid', 2)
  await expectSetAside(t, cluster, 1)
})

t.test('peers without persistShared pass the uptime on through rolling deploys', async (t) => {
  const disks = new Disks(t)
  disks.collectsErrors = true
  let peer = await disks.start('none', [], { persistShared: false })
  peer.map('m').set('revoked', 1)
  await (await disks.start('a', [peer])).stop()
  peer.map('m').delete('revoked')
  for (let i = 0; i < 4; i++) {
    disks.pass(8 * day, peer)
    const previous = peer
    peer = await disks.start('none', [previous], { persistShared: false })
    await previous.stop()
  }
  t.strictSame([contentOf(await disks.start('a', [peer])), disks.errors.length], [{}, 1])
})

t.test('a running peer sets aside an outdated file that appears in its directory', async (t) => {
  const disks = new Disks(t)
  disks.collectsErrors = true
  await disks.run((peer) => peer.map('m').set('revoked', 1))
  cpSync(disks.path('a'), disks.path('backup'), { recursive: true })
  const peer = await disks.start()
  peer.map('m').delete('revoked')
  disks.pass(31 * day, peer)
  renameSync(disks.files('backup')[0]!, disks.path('a', '0123456789abcdef.shared'))
  for (let i = 0; i < 2; i++) {
    disks.pass(121_000, peer)
    peer.counter('c').add()
    await peer.flushShared()
  }
  t.strictSame([contentOf(peer), disks.errors.length], [{ c: 2 }, 1])
  t.strictSame(disks.files().map(extname).sort(), ['.outdated', '.shared'])
})

for (const how of ['stops', 'crashes']) {
  t.test(`a file stays old if its peer ${how} while holding it`, async (t) => {
    const cluster = await AgingCluster.create(2)
    await cluster.revokeWithout(1)
    await cluster.pass(31)
    cluster.network.partition([0], [1])
    cluster.spawn(1)
    await cluster.run(1_000)
    if (how === 'stops') await cluster.stop(1)
    else cluster.machines[1]!.crash(false)
    cluster.network.heal()
    await expectSetAside(t, cluster, 1)
  })

  t.test(`a file stays intact if the only peer ${how} at any point while holding or merging it`, async (t) => {
    // The peer founds its cluster after 1.2 s.
    for (let ms = 1_190; ms < 1_290; ms += 4) {
      const cluster = await AgingCluster.create(1)
      await cluster.stop(0)
      await cluster.pass(60)
      cluster.spawn(0)
      await cluster.run(ms)
      if (how === 'stops') await cluster.stop(0)
      t.strictSame([await cluster.start(0), cluster.errors], [[both], []], `after ${ms} ms`)
    }
  })
}

// ---- the cluster was off

/** Returns a cluster that ran for 40 days and has been off for 60, in which only the last peer has the key `last`. */
async function switchedOff(peers: number, options?: AgingOptions): Promise<AgingCluster> {
  const cluster = await AgingCluster.create(peers, options)
  await cluster.pass(40)
  for (let index = 0; index < peers - 1; index++) await cluster.stop(index)
  cluster.tokens(peers - 1).set('last', 1)
  await cluster.stop(peers - 1)
  await cluster.pass(60)
  return cluster
}

t.test('after months of downtime, peers that start together have all data when joined() resolves', async (t) => {
  for (let seed = 1; seed <= 5; seed++) {
    const cluster = await switchedOff(3, { seed })
    t.strictSame([await cluster.start(0, 1, 2), cluster.errors], [Array(3).fill(`last,${both}`), []])
  }
})

t.test('after months of downtime, peers can start days apart, with restarts in between', async (t) => {
  const cluster = await switchedOff(3)
  t.strictSame(await cluster.start(0), [both])
  await cluster.pass(2)
  await cluster.start(1)
  await cluster.stop(0)
  await cluster.start(0)
  await cluster.pass(20)
  t.strictSame([await cluster.start(2), cluster.keys(0), cluster.errors], [[`last,${both}`], `last,${both}`, []])
})

t.test('peers with empty directories wait for the old data of a peer that starts with them', async (t) => {
  const cluster = await AgingCluster.create(4)
  fill(cluster.peers[3]!, 2_000)
  await cluster.stop(0, 1, 2, 3)
  for (const machine of cluster.machines.slice(0, 3)) machine.sharedDisk = new Disk(seededRandom(machine.index))
  await cluster.pass(60)
  t.strictSame(await cluster.start(0, 1, 2, 3), Array(4).fill(both))
})

t.test('after months of downtime, processes that share a directory all start with its data', async (t) => {
  const disks = new Disks(t)
  disks.collectsErrors = true
  await disks.run((peer) => peer.counter('c').add())
  disks.pass(60 * day)
  const diskless = await disks.start('none', [], { persistShared: false })
  const read = async () => contentOf(await disks.start('a', [diskless]))
  t.strictSame([await Promise.all([read(), read(), read()]), disks.errors], [[{ c: 1 }, { c: 1 }, { c: 1 }], []])
})

t.test('a peer that cannot be part of a cluster loads an old file before ready() resolves', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.counter('c').add())
  disks.pass(60 * day)
  t.strictSame([await disks.read(), disks.warnings, disks.files().length], [{ c: 1 }, [], 1])
})

t.test('joined() waits for a slow merge, even beyond its usual timeout', async (t) => {
  const cluster = await AgingCluster.create(2)
  await cluster.stop(0, 1)
  await cluster.pass(60)
  const { resolveHeldFiles } = Loader.prototype
  const stub = sinon.stub(Loader.prototype, 'resolveHeldFiles').callsFake(async function (this: Loader) {
    await new Promise<void>((run) => cluster.time.after(20_000_000, { run }))
    return resolveHeldFiles.call(this)
  })
  t.teardown(() => stub.restore())
  t.strictSame([await cluster.start(0, 1), cluster.peers[0]!.isComplete], [['not joined', 'not joined'], false])
  await cluster.run(20_000)
  t.strictSame([cluster.keys(0), cluster.peers[0]!.isComplete], [both, true])
})

t.test('a staggered start reports nothing if each file was merged before the 30th day', async (t) => {
  const cluster = await AgingCluster.create(3)
  await cluster.stop(0, 1)
  await cluster.pass(12)
  await cluster.stop(2)
  await cluster.pass(100)
  for (const index of [0, 1, 2]) {
    await cluster.start(index)
    await cluster.pass(10)
  }
  t.strictSame([cluster.keys(2), cluster.errors], [both, []])
})

// ---- the peer can't reach its cluster

t.test('joined() waits for old data until the seed starts', async (t) => {
  const cluster = await switchedOff(2)
  const keys = await cluster.start(1)
  await cluster.run(20_000)
  t.strictSame([keys, cluster.keys(1)], [['not joined'], ''])
  await cluster.start(0)
  t.strictSame([keys, cluster.errors], [[`last,${both}`], []])
})

t.test('a client loads its old data after a minute without a seed, although joined() then times out', async (t) => {
  const cluster = await switchedOff(2)
  cluster.clients.add(1)
  const keys = await cluster.start(1)
  await cluster.run(55_000)
  t.strictSame([keys, cluster.keys(1), cluster.errors], [['not joined'], `last,${both}`, []])
  await cluster.run(30_000)
  t.strictSame(keys, ['ERR_TIMEOUT'])
})

for (const writes of [false, true]) {
  t.test(`a client that ${writes ? 'writes' : 'reads'} offline every day keeps its data`, async (t) => {
    const cluster = await AgingCluster.create(2)
    await cluster.stop(0, 1)
    cluster.clients.add(1)
    for (let i = 0; i < 35; i++) {
      await cluster.pass(1)
      await cluster.start(1)
      t.equal(cluster.keys(1), both, `day ${i}`)
      if (writes) cluster.tokens(1).set('valid', i)
      await cluster.stop(1)
    }
    t.strictSame([await cluster.start(0, 1), cluster.errors], [[both, both], []])
  })
}

t.test('a script that reads at ready() and exits without joining always has its data', async (t) => {
  const cluster = await AgingCluster.create(2)
  await cluster.stop(1)
  cluster.network.partition([0], [1])
  for (let i = 0; i < 3; i++) {
    await cluster.pass(20)
    cluster.spawn(1)
    await cluster.run(500)
    t.strictSame([cluster.keys(1), cluster.peers[1]!.isComplete], [both, false])
    await cluster.stop(1)
  }
})

// ---- wrong clocks

for (const [clock, skewMs] of [
  ['is at 1970', (now: number) => 20_000 - now],
  ['is years ahead', () => 3_000 * day],
] as const) {
  t.test(`an outdated file is set aside although the clock of its peer ${clock}`, async (t) => {
    const cluster = await AgingCluster.create(2)
    await cluster.revokeWithout(1)
    await cluster.pass(31)
    cluster.machines[1]!.clockSkewMs = skewMs(cluster.time.wallMs)
    await expectSetAside(t, cluster, 1)
  })

  t.test(`an outdated file is set aside although the clock of the running peer ${clock}`, async (t) => {
    const cluster = await AgingCluster.create(2)
    await cluster.revokeWithout(1)
    await cluster.stop(0)
    cluster.machines[0]!.clockSkewMs = skewMs(cluster.time.wallMs)
    await cluster.start(0)
    await cluster.pass(31)
    await expectSetAside(t, cluster, 1)
  })

  t.test(`a recent file is merged although the clock of its peer ${clock}`, async (t) => {
    const cluster = await AgingCluster.create(2)
    await cluster.pass(40)
    cluster.network.partition([0], [1])
    cluster.tokens(1).set('last', 1)
    await cluster.run(1_000)
    cluster.machines[1]!.crash(false)
    cluster.network.heal()
    cluster.machines[1]!.clockSkewMs = skewMs(cluster.time.wallMs)
    t.strictSame([await cluster.start(1), cluster.errors], [[`last,${both}`], []])
  })
}

// ---- other clusters

t.test('a cluster without persistShared publishes no uptime', async (t) => {
  const sim = new Simulation({ peers: 2 })
  await sim.run(3_000)
  const { gossip, clock, name } = getPeerPort(sim.peers[0]).getInstance(SharedRegistry)!.tables.peer
  t.strictSame(gossip.view.keys(name, clock.now(), '\0vuptime'), [])
})

long('a file from the previous release is set aside after its cluster has been upgraded', async (t) => {
  let release = await loadRelease(await releasedPackage())
  const cluster = await AgingCluster.create(3, { releaseOf: () => release })
  await cluster.revokeWithout(2)
  await cluster.pass(31)
  release = present
  for (const index of [0, 1]) {
    await cluster.stop(index)
    await cluster.start(index)
  }
  await expectSetAside(t, cluster, 2)
})

long('a file is set aside if only peers on the previous release kept running', async (t) => {
  const release = await loadRelease(await releasedPackage())
  const cluster = await AgingCluster.create(2, { releaseOf: (index) => (index === 0 ? release : present) })
  await cluster.revokeWithout(1)
  await cluster.pass(31)
  await expectSetAside(t, cluster, 1)
})

long('after months of downtime, each release starts with the files of the other, in either order', async (t) => {
  const previous = await loadRelease(await releasedPackage())
  for (const order of [
    [0, 1],
    [1, 0],
  ]) {
    for (const wasPrevious of [0, 1]) {
      let onPrevious = wasPrevious
      const cluster = await switchedOff(2, { releaseOf: (index) => (index === onPrevious ? previous : present) })
      onPrevious = 1 - wasPrevious
      for (const index of order) await cluster.start(index)
      t.strictSame([cluster.keys(0), cluster.keys(1), cluster.errors], [`last,${both}`, `last,${both}`, []])
    }
  }
})
