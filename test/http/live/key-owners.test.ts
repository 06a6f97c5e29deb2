import t from 'tap'
import { KeyOwners } from '../../../lib/http/live/key-owners.js'
import { KeySearch } from '../../../lib/http/live/key-search.js'
import { Telepathine } from '../../../lib/index.js'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { long } from '../../fixtures/long.js'
import { resultOf } from './fixtures/steps.js'

t.test('a search finds keys in shared maps, and their changes are reported', async (t) => {
  const peer = new Telepathine(0)
  const port = getPeerPort(peer)
  peer.map('settings').set('mode', 'night')
  const search = new KeySearch(port, { text: 'mo' })
  t.match(resultOf(search.flush()), {
    found: { count: 1 },
    set: [{ peer: 'map settings', key: 'mode', text: '"night"' }],
  })
  const owners = new KeyOwners(port)
  const changed: string[] = []
  const off = owners.watchShared((owner, key) => changed.push(`${owner} ${key}`))
  peer.map('settings').set('mode', 'day')
  peer.map('other').set('x', 1)
  off()
  peer.map('other').set('x', 2)
  t.strictSame(changed, ['map settings mode', 'map other x'])
  t.strictSame([...owners.keys('map other')], ['x'])
  t.equal(owners.getEntry('map other', 'y', 100), undefined)
  t.equal(owners.getEntry('map former', 'y', 100), undefined)
  t.strictSame([...owners.keys('map former')], [])
  t.notOk(
    resultOf(owners.shared()).some(({ key }) => key === 'map former'),
    'reading creates no map',
  )
})

t.test('a search finds presence lists and counters, and their changes are reported', async (t) => {
  const peer = new Telepathine(0)
  const port = getPeerPort(peer)
  const owners = new KeyOwners(port)
  const changed: string[] = []
  const off = owners.watchShared((owner, key) => changed.push(`${owner} ${key}`))
  const gone = peer.presence('users').track('anna', { tab: 1 })
  peer.counter('served').add(3)
  t.strictSame(changed, ['presence users anna', 'counters served'])
  t.strictSame(resultOf(owners.shared()), [
    { key: 'counters', size: 1 },
    { key: 'presence users', size: 1 },
  ])
  const found = resultOf(new KeySearch(port, {}).flush())?.set ?? []
  t.strictSame(
    found.map(({ peer: owner, key, text }) => [owner, key, text]),
    [
      ['counters', 'served', '3'],
      ['presence users', 'anna', '[{"peer":"127.0.0.1:0","meta":{"tab":1}}]'],
    ],
  )
  gone()
  t.equal(owners.getEntry('presence users', 'anna', 100), undefined)
  t.equal(changed.length, 3)
  off()
})

t.test('shared(limit) returns the first maps, counters and presence lists in sorted order', async (t) => {
  const peer = new Telepathine(0)
  for (let i = 0; i < 50; i++) peer.presence(`room ${(i * 37) % 50}`).track('anna')
  peer.map('settings').set('mode', 'night')
  const owners = new KeyOwners(getPeerPort(peer))
  t.strictSame(resultOf(owners.shared(5)), resultOf(owners.shared()).slice(0, 5))
  t.strictSame(
    resultOf(owners.shared(3)).map(({ key }) => key),
    ['map settings', 'presence room 0', 'presence room 1'],
  )
})

long('presence lists are scanned in batches, and lists added during the scan do not prolong it', async (t) => {
  const peer = new Telepathine(0)
  for (let i = 12_000; i > 0; i--) peer.presence(`room ${i}`).track('anna')
  let steps = 0
  const rows = resultOf(new KeyOwners(getPeerPort(peer)).shared(2), () => {
    if (steps++ === 0) for (let i = 0; i < 5_000; i++) peer.presence(`wing ${i}`).track('anna')
  })
  t.strictSame([steps, rows.map(({ key }) => key)], [2, ['presence room 1', 'presence room 10']])
})

t.test('a search of many presence lists spans several feed updates, and sorts its results by owner', async (t) => {
  const peer = new Telepathine(0)
  for (let i = 5_000; i > 0; i--) peer.presence(`room ${i}`).track('anna')
  peer.map('users').set('anna', 1)
  peer.set('anna', 1)
  const search = new KeySearch(getPeerPort(peer), { text: 'anna' })
  t.equal(resultOf(search.flush()), undefined)
  const { found, set = [] } = resultOf(search.flush()) ?? {}
  t.strictSame([found?.count, set.length], [5_002, 500])
  t.strictSame(
    set.slice(0, 4).map((row) => row.peer),
    [getPeerPort(peer).name, 'map users', 'presence room 1', 'presence room 2'],
  )
})

t.test('shared() reports the number of counters without enumerating their names', async (t) => {
  const peer = new Telepathine(0)
  peer.counter('served').add()
  const listed = t.capture(getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry, 'counterNames', () => [
    'served',
  ])
  t.strictSame(resultOf(new KeyOwners(getPeerPort(peer)).shared()), [{ key: 'counters', size: 1 }])
  t.equal(listed().length, 0)
})
