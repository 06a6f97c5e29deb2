import { statSync, truncateSync } from 'node:fs'
import t from 'tap'
import { until } from '../../fixtures/until.js'
import { contentOf, day, Disks, fill, hour } from '../fixtures/persistent.js'

/**
 * Saves data in the directory `a`, then has peer `b` change all of it while `a` is stopped. Returns `b`, which is also
 * stopped.
 */
async function diverge(disks: Disks, deletionMS?: number) {
  const a = await disks.start('a')
  for (const key of ['mode', 'deleted', 'expiring']) a.map('m').set(key, 'old')
  a.counter('c').add(100)
  const b = await disks.start('b', [a])
  await a.stop()
  const map = b.map('m', { deletionMS })
  map.set('mode', 'new')
  map.delete('deleted')
  map.set('expiring', 'soon', disks.clock.wall() + hour)
  b.counter('c').add(5)
  await b.stop()
  return b
}
const merged = { mode: 'new', c: 105 }

for (const deletionMS of [undefined, 10_000]) {
  t.test(`the newest saved data wins, even if it returns weeks later (deletionMS: ${deletionMS})`, async (t) => {
    const disks = new Disks(t)
    await diverge(disks, deletionMS)
    disks.pass(7 * day)
    await disks.read('a')
    const a = await disks.start('a')
    disks.pass(25 * day, a)
    t.strictSame(contentOf(await disks.start('b', [a])), merged)
    await until(() => a.map('m').size === 1 && a.map('m').get('mode') === 'new' && a.counter('c').value === 105)
  })
}

for (const wallErrorMs of [0, -90 * day])
  t.test(`tombstones don't age between stop() and start(), with a clock error of ${wallErrorMs} ms`, async (t) => {
    const disks = new Disks(t)
    const b = await diverge(disks)
    disks.pass(90 * day)
    disks.wallErrorMs = wallErrorMs
    await b.start().ready()
    disks.pass(60_000, b)
    const a = await disks.create('a', [b]).start().ready()
    await until(() => a.map('m').size === 1 && a.map('m').get('mode') === 'new' && a.counter('c').value === 105)
    t.strictSame(contentOf(b), merged)
  })

t.test('a tombstone lasts for 30 days of uptime, across restarts and a torn final write', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.map('m').set('revoked', 1), 'away')
  await disks.run(async (peer) => {
    peer.map('m').delete('revoked')
    disks.pass(29 * day, peer)
    await peer.flushShared()
  })
  const [file] = disks.files()
  truncateSync(file!, statSync(file!).size - 5)
  const peer = await disks.start()
  const away = await disks.start('away', [peer])
  t.strictSame(contentOf(away), {})
  await away.stop()
  disks.pass(2 * day, peer)
  await peer.stop()
  t.strictSame((await disks.start()).mapNames(), [])
})

for (const isDown of [false, true]) {
  t.test(`an expired key's tombstone is dropped after a day of ${isDown ? 'downtime' : 'uptime'}`, async (t) => {
    const disks = new Disks(t)
    await disks.run((peer) => {
      peer.map('m').set('soon', 1, disks.clock.wall() + 1_000)
      peer.map('m').set('later', 1, disks.clock.wall() + hour)
      disks.pass(isDown ? 2_000 : 2 * day, peer)
    })
    if (isDown) disks.pass(2 * day)
    const diskless = await disks.start('none', [], { persistShared: false })
    for (const key of ['soon', 'later']) diskless.map('m').setDefault(key, 'default')
    t.strictSame(contentOf(await disks.start('a', [diskless])), { soon: 'default', later: 'default' })
  })
}

t.test('a TTL is not extended if the clock at startup is earlier than when the file was saved', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.map('m').set('code', 1, Date.now() + hour))
  disks.wallErrorMs = 20_000 - Date.now()
  t.strictSame(await disks.run(() => (disks.wallErrorMs = 0)), { code: 1 })
  t.strictSame(await disks.read(), { code: 1 }, "correcting the clock doesn't shorten it either")
  disks.pass(hour + 60_000)
  t.strictSame(await disks.read(), {})
})

t.test('a setDefault() value is restored even if the file has an older value and a deletion for its key', async (t) => {
  const disks = new Disks(t)
  const peer = await disks.start('a', [], { maxSharedBytes: 1 << 16 })
  peer.map('m').set('id', 'first')
  await peer.flushShared()
  peer.map('m').delete('id')
  for (let i = 0; peer.mapNames().includes('m'); i++) {
    if (i % 20 === 0) await peer.flushShared()
    peer.map('other').delete(`key ${i}`)
  }
  peer.map('m').setDefault('id', 'second')
  await peer.stop()
  t.strictSame(await disks.read(), { id: 'second' })
})

t.test('keys stay deleted if their tombstones are evicted before they are saved', async (t) => {
  const disks = new Disks(t)
  const peer = await disks.start('a', [], { maxSharedBytes: 1 << 16 })
  fill(peer, 500, 1)
  await peer.flushShared()
  peer.map('m').clear()
  await peer.stop()
  t.strictSame(await disks.read(), {})
})
