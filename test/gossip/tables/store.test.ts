import t from 'tap'
import type { SharedMap, Telepathine } from '../../../lib/index.js'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { Expiry } from '../../../lib/gossip/state/expiry.js'
import { TableStore } from '../../../lib/gossip/tables/store.js'
import { createWrite } from '../../../lib/gossip/tables/table.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import { Simulation } from '../../../simulation/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { long } from '../../fixtures/long.js'

const statsOf = (peer: Telepathine) => (getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry).stats

t.test('at maxSharedBytes, new local map entries are rejected, but all other writes still succeed', async (t) => {
  const sim = new Simulation({ peers: 2, options: { maxSharedBytes: 100_000, maxStateBytes: 65_536 } })
  const [a, b] = sim.peers as [Telepathine, Telepathine]
  const value = 'x'.repeat(1_000)
  await sim.run(1_000)
  for (const peer of sim.peers) for (let i = 0; i < 80; i++) peer.map('m').set(`${peer.name} ${i}`, value)
  await sim.run(1_000)
  t.strictSame([a.map('m').size, b.map('m').size], [160, 160])
  t.throws(() => a.map('m').set('new', 1), { code: 'ERR_TOO_LARGE', message: /maxSharedBytes is 100000; delete/ })
  a.map('m').set(`${b.name} 0`, value)
  a.set('own', 'x'.repeat(60_000))
  a.map('m').clear()
  a.map('m').set('new', 1)
  await sim.run(1_000)
  t.strictSame(Array.from(b.map('m')), [['new', 1]])
})

t.test('maxSharedBytes defaults to maxStateBytes times the peak number of live peers', async (t) => {
  const sim = new Simulation({ peers: 3, options: { maxStateBytes: 1 << 30 } })
  sim.peers[0]?.map('m').set('key', 1)
  await sim.run(1_000)
  sim.crash(2)
  await sim.run(1_000)
  t.equal(statsOf(sim.peers[1] as Telepathine).limitBytes, 3 * 2 ** 30)
})

long('the oldest tombstones are evicted early, with a warning, when they exceed their budget', async (t) => {
  const sim = new Simulation({ peers: 2, options: { maxSharedBytes: 400_000 } })
  const [a, b] = sim.peers.map((peer) => peer.map('m')) as [SharedMap, SharedMap]
  await sim.run(1_000)
  const warnings = await captureWarnings(async () => {
    for (let i = 0; i < 3_000; i++) {
      a.set(`key ${i}`, i)
      a.delete(`key ${i}`)
    }
    await sim.run(5_000)
  })
  t.match(warnings, [/budget of 100000 bytes/])
  for (const { deletionBytes, evicted } of sim.peers.map(statsOf)) t.ok(deletionBytes <= 100_000 && evicted > 2_000)
  t.equal(b.size, 0)
})

t.test('tombstones expire after deletionMS, so their memory use stays flat', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const map = (sim.peers[0] as Telepathine).map('m', { deletionMS: 10_000 })
  const sizes: number[] = []
  for (let second = 0; second < 90; second++) {
    for (let i = 0; i < 20; i++) map.delete(`key ${100 + second} ${10 + i}`)
    await sim.run(1_000)
    sizes.push(...sim.peers.map((peer) => statsOf(peer).deletionBytes))
  }
  t.ok(Math.max(...sizes) <= 21 * 20 * 118, `${Math.max(...sizes)} bytes`)
  await sim.run(21_000)
  t.strictSame(
    sim.peers.map((peer) => statsOf(peer).deletionBytes),
    [0, 0],
  )
})

t.test('two encodings of a key map to one entry, and a key that cannot be decoded is rejected', async (t) => {
  const store = new TableStore(defaultConfig, new Expiry(), undefined)
  const table = store.open('M', 'm')
  const merge = (key: Uint8Array, stamp: number): boolean =>
    store.merge(table, createWrite(key, Uint8Array.of(0, 0, 0, 0, 0, 0, stamp, 0, 1), store.self, Infinity), 0)
  merge(Buffer.from('😀'), 1)
  // The same character, encoded as two surrogates.
  merge(Uint8Array.of(0xed, 0xa0, 0xbd, 0xed, 0xb8, 0x80), 2)
  t.throws(() => merge(Uint8Array.of(0xff), 3), { name: 'Malformed' })
  t.strictSame([...table.keys(0)], ['😀'])
  t.equal(table.timestampAt(table.find('😀')), 2)
})
