import t, { type Test } from 'tap'
import { Simulation } from '../../simulation/index.js'
import { until } from '../fixtures/until.js'
import { Disks, fill } from '../maps/fixtures/persistent.js'

/** Starts two peers that share a directory, and a third that deletes a key and sets its default 25 s later. */
async function setDefaultAfterDeletion(t: Test, deletionMS: number) {
  const disks = new Disks(t)
  const first = await disks.start('shared')
  const peers = [first, await disks.start('shared', [first]), await disks.start('own', [first])] as const
  const maps = peers.map((peer) => peer.map('settings', { deletionMS }))
  const allHave = (value: unknown) => until(() => maps.every((map) => map.get('mode') === value))
  const own = peers[2].map('settings')
  own.set('mode', 'night')
  await allHave('night')
  own.delete('mode')
  await allHave(undefined)
  await Promise.all(peers.map((peer) => peer.flushShared()))
  disks.pass(25_000, ...peers)
  own.setDefault('mode', 'day')
  t.equal(own.get('mode'), 'day', 'the default is set')
  return { allHave }
}

t.test('known issue: Lost default', async (t) => {
  await t.test('with a deletionMS of 10 s', async (t) => {
    const { allHave } = await setDefaultAfterDeletion(t, 10_000)
    await t.resolves(allHave(undefined), 'a tombstone from the shared directory removes the default')
  })
  await t.test('with a deletionMS of 10 minutes', async (t) => {
    const { allHave } = await setDefaultAfterDeletion(t, 600_000)
    await t.resolves(allHave('day'), 'the default reaches all peers')
  })
})

/** Replaces a peer with another in the same directory, which clears a map. Returns the map's size after a restart. */
async function clearAfterDeploy(disks: Disks, disk: string, maxSharedBytes: number, waitMinutes = 0) {
  const old = await disks.start(disk, [], { maxSharedBytes })
  fill(old, 500, 10)
  const next = await disks.start(disk, [old], { maxSharedBytes })
  await old.stop()
  for (let minute = 0; minute < waitMinutes; minute++) {
    // Skipping time doesn't fire the timer for an idle peer's save, which is what looks for abandoned files.
    disks.pass(60_001, next)
    next.counter('c').add()
    await next.flushShared()
  }
  const cleared = next.map('m').size
  next.map('m').clear()
  await next.stop()
  return { cleared, returned: (await disks.start(disk, [], { maxSharedBytes })).map('m').size }
}

t.test('known issue: Deleted keys return', async (t) => {
  const disks = new Disks(t)
  const { cleared, returned } = await clearAfterDeploy(disks, 'a', 1 << 16)
  t.equal(cleared, 500)
  t.ok(returned > 0, "the old process's file restores the keys whose tombstones were evicted")

  const none = { cleared: 500, returned: 0 }
  t.strictSame(await clearAfterDeploy(disks, 'b', 1 << 20), none, 'they stay deleted with a higher maxSharedBytes')
  t.strictSame(await clearAfterDeploy(disks, 'c', 1 << 16, 6), none, 'they stay deleted six minutes after the deploy')
})

/**
 * Restarts three peers, and interrupts the first while it sends its 1,000 saved keys. Returns what the second peer has
 * when `joined()` resolves, and its number of keys once the first is back.
 */
async function coldStart(fault: 'crash' | 'stall', { isSavedEverywhere = false, emptyPeersStartLast = false } = {}) {
  const sim = new Simulation({ peers: 3, options: { persistShared: 'data' } })
  await sim.run(1_000)
  if (!isSavedEverywhere) for (const peer of sim.peers.slice(1)) await peer.stop()
  fill(sim.peers[0]!, 1_000)
  await sim.run(1_000)
  for (const peer of sim.peers) await peer.stop()

  sim.network.throttle(0, { sendBytesPerSecond: 200_000 })
  sim.restart(0)
  if (emptyPeersStartLast) await sim.run(10_000)
  const peer = sim.restart(1)
  sim.restart(2)
  const joined = peer.joined().then(() => ({ hasAllKeys: peer.map('m').size === 1_000, isComplete: peer.isComplete }))
  await sim.run(500)
  if (fault === 'crash') sim.crash(0)
  else sim.pause(0, 10_000)
  await sim.run(20_000)
  if (fault === 'crash') sim.restart(0)
  await sim.run(30_000)
  return { ...(await joined), finalSize: peer.map('m').size }
}

t.test('known issue: Incomplete cold start', async (t) => {
  for (const fault of ['crash', 'stall'] as const) {
    t.strictSame(
      await coldStart(fault),
      { hasAllKeys: false, isComplete: true, finalSize: 1_000 },
      `after a ${fault}, isComplete is true although keys are missing until their source returns`,
    )
    t.strictSame(
      await coldStart(fault, { isSavedEverywhere: true }),
      { hasAllKeys: true, isComplete: true, finalSize: 1_000 },
      'no keys are missing if every peer has saved them',
    )
    t.strictSame(
      await coldStart(fault, { emptyPeersStartLast: true }),
      { hasAllKeys: false, isComplete: false, finalSize: 1_000 },
      'a peer that starts last reports that keys are missing',
    )
  }
})
