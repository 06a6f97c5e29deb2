import { cpSync, existsSync, statSync } from 'node:fs'
import t from 'tap'
import { RealDirectory } from '../../../lib/common/disk/real-directory.js'
import { Telepathine } from '../../../lib/index.js'
import { Journal } from '../../../lib/maps/persistence/journal.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Disk } from '../../../simulation/world/disk.js'
import { Simulation } from '../../../simulation/index.js'
import { certificatesOf } from '../../fixtures/tls.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { contentOf, Disks, hour, fill } from '../fixtures/persistent.js'
import { isWindows } from '../../fixtures/platform.js'

const noSpace = Object.assign(new Error('no space left'), { code: 'ENOSPC' })

t.test('a restart restores maps and counters before ready(), with one change event per key', async (t) => {
  const disks = new Disks(t)
  const first = await disks.start()
  const expiresAt = Date.now() + hour
  for (const key of ['mode', 'deleted', 'expired', 'early']) first.map('m').set(key, 'old')
  await first.flushShared()
  first.map('m').set('mode', 'night', expiresAt)
  first.map('m').set('expired', 1, Date.now() + 60_000)
  first.map('m').delete('deleted')
  first.map('m').setDefault('id', 'saved')
  first.counter('c').add(40)
  first.presence('users').track('anna')
  first.set('own', 1)
  await first.stop()
  disks.pass(120_000)

  const second = disks.create()
  second.map('m').setDefault('id', 'later')
  second.map('m').set('early', 'new')
  second.counter('c').add(2)
  const changes: unknown[][] = []
  second
    .map('m')
    .on('change', (key, value, by, at) => changes.push([key, value, by, at && Math.abs(at - expiresAt) < 10_000]))
  await second.start().ready()
  const expected = { early: 'new', id: 'saved', mode: 'night', c: 42 }
  t.strictSame(contentOf(second), expected)
  t.strictSame(changes, [
    ['mode', 'night', first.name, true],
    ['id', 'saved', first.name, undefined],
  ])
  t.strictSame([second.presence('users').size, second.keys()], [0, []])
  await second.stop()
  await second.start().ready()
  await second.stop()
  t.strictSame(await disks.read(), expected)
  t.equal(disks.files().length, 1)
  if (!isWindows) t.equal(statSync(disks.files()[0]!).mode & 0o777, 0o600)
  t.strictSame(disks.warnings, [])
})

t.test("each entry's writer is saved, and the security settings can change between runs", async (t) => {
  const disks = new Disks(t)
  const tls = certificatesOf('one')
  const first = disks.create('a', [], { tls })
  first.map('m').set('early', 1)
  await first.start().ready()
  first.map('m').set('late', 2)
  await first.stop()
  for (const options of [{ tls }, { network: 'a network key for this test only' }, {}, { tls }]) {
    const peer = disks.create('a', [], options)
    const writers: string[] = []
    peer.map('m').on('change', (_key, _value, by) => writers.push(by))
    await peer.start().ready()
    await peer.stop()
    t.strictSame([contentOf(peer), writers], [{ early: 1, late: 2 }, [first.name, first.name]])
  }
})

t.test('saved data is loaded even if a seed rejects the peer', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.map('m').set('saved', 1))
  const seed = await disks.start('b', [], { cluster: 'other' })
  t.strictSame(contentOf(await disks.create('a', [seed]).start().ready()), { saved: 1 })
})

t.test('persistShared must be a path or false, and flushShared() requires a path', async (t) => {
  for (const persistShared of [true, '', 7, {}, 'a\0b'] as never[]) {
    t.throws(() => new Telepathine(0, [], { persistShared }), { code: 'ERR_OPTION', message: /must be a path/ })
  }
  const peer = new Telepathine(0, [], { persistShared: false })
  await t.rejects(peer.flushShared(), { code: 'ERR_OPTION', message: /requires the persistShared option/ })
})

t.test('flushShared() works during startup, during shutdown and after shutdown', async (t) => {
  const disks = new Disks(t)
  const peer = disks.create()
  peer.counter('c').add()
  await peer.start().flushShared()
  cpSync(disks.path('a'), disks.path('copy'), { recursive: true })
  peer.counter('c').add()
  await Promise.all([peer.stop(), peer.flushShared()])
  await peer.flushShared()
  t.strictSame([await disks.read('copy'), await disks.read()], [{ c: 1 }, { c: 2 }])
})

t.test('stop() before ready() saves early writes alongside the existing data', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.counter('c').add(1))
  const peer = disks.create('a', [await disks.start('b')]).start()
  peer.counter('c').add(10)
  await Promise.all([peer.flushShared(), peer.stop()])
  t.strictSame([await disks.read(), disks.warnings], [{ c: 11 }, []])
})

t.test('the last peer to stop warns about lost per-peer keys, but not about saved map entries', async (t) => {
  const disks = new Disks(t)
  for (const setsKey of [false, true]) {
    const seed = await disks.start('a')
    const last = await disks.start('b', [seed])
    await seed.stop()
    await until(() => last.livePeers().length === 0)
    if (setsKey) last.set('own', 1)
    last.map('m').set('key', 1)
    await last.stop()
    t.equal(disks.warnings.length, Number(setsKey))
  }
})

t.test('a peer starts on a full disk, shows it in its metrics, and reports the loss when it stops', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.counter('c').add(1))
  const create = disks.sandbox.stub(RealDirectory.prototype, 'create').rejects(noSpace)
  const peer = await disks.start('a', [], { http: true })
  peer.counter('c').add(10)
  await t.rejects(peer.flushShared(), { code: 'ENOSPC', message: /cannot save shared data in .*free up disk space/ })
  t.match(await (await fetch(`http://${peer.name}/metrics`)).text(), /^telepathine_problems\{.*kind="disk".*\} 1$/m)
  await t.rejects(peer.stop(), { code: 'ENOSPC', message: /without saving its maps and counters: no space left/ })
  await t.rejects(peer.flushShared(), { code: 'ENOSPC' })
  t.match(disks.warnings.at(-1), /stopped without saving .*lost writes: 1/)
  create.restore()
  t.strictSame(await disks.read(), { c: 1 })
})

t.test('a full disk is reported once, and saving resumes automatically', async (t) => {
  const disks = new Disks(t)
  const opened = disks.sandbox.spy(Disk.prototype, 'directory')
  const sim = new Simulation({ peers: 1, options: { persistShared: 'data', logger: { warn() {}, info() {} } } })
  const errors: unknown[] = []
  const peer = sim.peers[0]!.on('error', (error) => errors.push((error as NodeJS.ErrnoException).code))
  await sim.run(3_000)
  const disk = opened.firstCall.thisValue as Disk
  disk.isFull = true
  peer.map('m').set('during', 1)
  await t.rejects(peer.flushShared(), { code: 'ENOSPC' })
  await sim.run(60_000)
  const { problems } = getPeerPort(peer)
  t.strictSame([errors, problems.counts.disk, problems.totalCounts.disk], [['ENOSPC'], 1, 1])
  disk.isFull = false
  await sim.run(20_000)
  t.equal(problems.counts.disk, 0)
  const restarted = sim.restart(0)
  await sim.run(100)
  t.strictSame(contentOf(restarted), { during: 1 })
})

t.test('steady writes are saved at most ten times per second, and concurrent flushes share a save', async (t) => {
  const disks = new Disks(t)
  const sim = new Simulation({ peers: 1, options: { persistShared: disks.path('virtual') } })
  const peer = sim.peers[0]!
  await sim.run(3_000)
  const save = disks.sandbox.spy(Journal.prototype, 'save')
  await Promise.all(Array.from({ length: 100 }, () => (peer.counter('c').add(), peer.flushShared())))
  t.equal(save.callCount, 1)
  peer.every(5, () => peer.counter('c').add())
  await sim.run(2_000)
  t.ok(save.callCount >= 18 && save.callCount <= 21, `${save.callCount} saves`)
  t.notOk(existsSync(disks.path('virtual')), "the real disk isn't touched")
})

t.test('after a full cluster restart, each peer has the newest saved value once joined() resolves', async (t) => {
  const sim = new Simulation({ peers: 3, options: { persistShared: 'data' } })
  await sim.run(3_000)
  await captureWarnings(async () => {
    for (const [index, peer] of sim.peers.entries()) {
      peer.map('m').set('release', index)
      await peer.stop()
    }
  })
  const joined = [0, 1, 2].map((index) =>
    sim
      .restart(index)
      .joined()
      .then((peer) => peer.map('m').get('release')),
  )
  await sim.run(6_000)
  t.strictSame([await Promise.all(joined), sim.violations], [[2, 2, 2], []])
})
