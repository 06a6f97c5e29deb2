import sinon from 'sinon'
import t, { type Test } from 'tap'
import type { Directory } from '../../../lib/common/disk/directory.js'
import { systemClock } from '../../../lib/common/time/clock.js'
import { DiskStallDetector } from '../../../lib/maps/persistence/disk-stall-detector.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Simulation } from '../../../simulation/index.js'
import { Disk } from '../../../simulation/world/disk.js'

/** Creates a simulated peer whose file appends are each delayed by `disk.delayMs`. */
function slowPeer(t: Test, { delayMs = 0, hasLogger = true } = {}) {
  const sandbox = sinon.createSandbox()
  t.teardown(() => sandbox.restore())
  const disk = { delayMs }
  const lines: string[] = []
  const note = (line: unknown) => void (String(line).includes('has not responded') && lines.push(String(line)))
  sandbox.stub(process, 'emitWarning').callsFake(note)
  const open = sandbox.stub(Disk.prototype, 'directory')
  open.callsFake(function (this: Disk, path, user) {
    const directory = open.wrappedMethod.call(this, path, user)
    const create: Directory['create'] = directory.create.bind(directory)
    const delay = () => new Promise<void>((resolve) => user.after(disk.delayMs, resolve))
    directory.create = async (name) => {
      const file = await create(name)
      return { ...file, append: (bytes) => delay().then(() => file.append(bytes)) }
    }
    return directory
  })
  const logger = hasLogger ? { warn: note, info() {} } : undefined
  const sim = new Simulation({ peers: 1, options: { persistShared: 'data', logger } })
  const peer = sim.peers[0]!
  return { sim, peer, disk, lines, problems: getPeerPort(peer).problems }
}

t.test('a hung disk is reported as a problem within 30 s, and the problem clears once it responds', async (t) => {
  const { sim, peer, disk, lines, problems } = slowPeer(t)
  await sim.run(3_000)
  disk.delayMs = 120_000
  peer.map('m').set('key', 1)
  await sim.run(30_000)
  t.equal(problems.counts.disk, 1)
  disk.delayMs = 0
  await sim.run(85_000)
  t.strictSame([problems.counts.disk, problems.totalCounts.disk, lines.length], [1, 1, 1])
  await sim.run(30_000)
  t.equal(problems.counts.disk, 0)
})

t.test('without a logger, a hung disk causes one process warning', async (t) => {
  const { sim, peer, disk, lines } = slowPeer(t, { hasLogger: false })
  await sim.run(3_000)
  disk.delayMs = 120_000
  peer.map('m').set('key', 1)
  await sim.run(60_000)
  t.equal(lines.length, 1)
})

t.test('a slow save is not reported as a disk stall while it keeps making progress', async (t) => {
  const { sim, peer, disk, problems } = slowPeer(t)
  await sim.run(3_000)
  disk.delayMs = 10_000
  for (let i = 0; i < 100; i++) peer.map('m').set(`${i}`, 'x'.repeat(50_000))
  const startedAt = sim.now()
  await peer.flushShared()
  t.ok(sim.now() - startedAt > 40_000)
  t.equal(problems.totalCounts.disk, 0)
  disk.delayMs = 0
})

t.test('startup logs a warning while it waits for the disk', async (t) => {
  const { sim, lines } = slowPeer(t, { delayMs: 60_000 })
  await sim.run(30_000)
  t.equal(lines.length, 1)
})

t.test('stop() waits for the final save beyond its timeout, and logs a warning', async (t) => {
  const { sim, peer, disk, lines } = slowPeer(t)
  await sim.run(3_000)
  disk.delayMs = 60_000
  const startedAt = sim.now()
  await peer.stop({ timeoutMS: 1_000 })
  t.ok(sim.now() - startedAt >= 60_000)
  t.equal(lines.length, 1)
})

t.test('advancing fake timers does not cause a healthy disk to be reported as stalled', async (t) => {
  const timers = sinon.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  const report = sinon.spy()
  const work = new DiskStallDetector(systemClock, report).monitor(() => Promise.resolve())
  timers.tick(60_000)
  await work
  timers.restore()
  t.equal(report.callCount, 0)
})
