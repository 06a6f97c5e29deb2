import t from 'tap'
import { getPeerPort } from '../../../lib/peer/port.js'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import type { Telepathine } from '../../../lib/telepathine.js'
import { until } from '../../fixtures/until.js'
import { Disks, fill } from '../../maps/fixtures/persistent.js'

const statsOf = (peer: Telepathine) => getPeerPort(peer).getInstance(SharedRegistry)!.stats
const smallBudget = { maxSharedBytes: 1 << 16 }

for (const removal of ['a deletion', 'an expiry'] as const) {
  for (const afterMs of [25_000, 620_000]) {
    t.test(`a default that is set ${afterMs} ms after ${removal} survives a shared directory`, async (t) => {
      const disks = new Disks(t)
      const first = await disks.start('shared')
      const second = await disks.start('shared', [first])
      const diskless = await disks.start('none', [first], { persistShared: false })
      const peers = [first, second, diskless]
      const maps = peers.map((peer) => peer.map('settings', { deletionMS: 10_000 }))
      const allHave = (value: unknown) => until(() => maps.every((map) => map.get('mode') === value))
      const own = diskless.map('settings')
      own.set('mode', 'night')
      if (removal === 'a deletion') own.delete('mode')
      else own.set('mode', 'dusk', disks.clock.wall() + 1)
      await until(() => peers.every((peer) => statsOf(peer).deletionBytes > 0))
      disks.pass(afterMs, ...peers)
      t.equal(new Set(peers.map((peer) => statsOf(peer).deletionBytes)).size, 1, 'all peers or none have the tombstone')
      own.setDefault('mode', 'day')
      await t.resolves(allHave('day'))
    })
  }
}

t.test('a short deletionMS is not raised for a directory that only one process uses', async (t) => {
  const disks = new Disks(t)
  const peer = await disks.start()
  peer.map('m', { deletionMS: 10_000 }).delete('key')
  disks.pass(25_000, peer)
  t.equal(statsOf(peer).deletionBytes, 0)
})

for (const survivor of ['newer', 'older'] as const) {
  t.test(`keys that the ${survivor} process clears beyond the budget don't return from the other's file`, async (t) => {
    const disks = new Disks(t)
    const older = await disks.start('a', [], smallBudget)
    fill(older, 500, 10)
    await older.flushShared()
    const newer = await disks.start('a', [older], smallBudget)
    await until(() => older.livePeers().length === 1)
    const [staying, leaving] = survivor === 'newer' ? [newer, older] : [older, newer]
    await leaving.stop()
    t.equal(staying.map('m').size, 500)
    staying.map('m').clear()
    t.equal(statsOf(staying).evicted, 0)
    await staying.stop()
    t.equal((await disks.start('a', [], smallBudget)).map('m').size, 0)
  })
}

t.test('deletions are evicted once a shared directory no longer needs them', async (t) => {
  const disks = new Disks(t)
  const peer = await disks.start('a', [], smallBudget)
  await disks.start('a', [peer], smallBudget)
  await peer.flushShared()
  for (let i = 0; i < 2_000; i++) peer.map('m').delete(`key ${i}`)
  t.equal(statsOf(peer).evicted, 0)
  t.match(disks.warnings, [/more memory than their budget of 16384 bytes/])
  disks.pass(500_000, peer)
  t.ok(statsOf(peer).deletionBytes <= smallBudget.maxSharedBytes / 4)
})
