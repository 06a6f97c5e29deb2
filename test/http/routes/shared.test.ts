import t from 'tap'
import { getPeerPort } from '../../../lib/peer/port.js'
import { encodeValue } from '../../../lib/common/codec/values.js'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import { ask, served } from '../fixtures/ask.js'

t.test('shared map entries can be listed, read, written and deleted', async (t) => {
  const peer = await served(t)
  t.strictSame((await ask(peer, '/maps')).json, { maps: [] })
  t.match(await ask(peer, '/maps/settings/mode', { method: 'PUT', json: 'night' }), { status: 204 })
  const found = { key: 'mode', map: 'settings', value: 'night', by: peer.name, expiresAt: null }
  t.strictSame((await ask(peer, '/maps/settings/mode')).json, found)
  t.equal(peer.map('settings').get('mode'), 'night')
  t.strictSame((await ask(peer, '/maps/settings')).json, { map: 'settings', keys: ['mode'] })
  t.strictSame((await ask(peer, '/maps')).json, { maps: [{ name: 'settings', size: 1 }] })
  t.match(await ask(peer, '/maps/settings/mode', { method: 'DELETE' }), { status: 204 })
  const again = await ask(peer, '/maps/settings/mode', { method: 'DELETE' })
  t.match(again, { status: 404, json: { error: { code: 'ERR_KEY' } } })
  t.match(await ask(peer, '/maps/other/x'), { status: 404 })
  t.strictSame((await ask(peer, '/maps/other')).json, { map: 'other', keys: [] })
  t.equal((await ask(peer, '/maps')).text.includes('other'), false, 'reading creates no map')
})

t.test('presence lists and counters can be read, and counters can be incremented', async (t) => {
  const peer = await served(t)
  peer.presence('users').track('anna', { tab: 1 })
  const names = { anna: [{ peer: peer.name, meta: { tab: 1 } }] }
  t.strictSame((await ask(peer, '/presence/users')).json, { list: 'users', names })
  t.strictSame((await ask(peer, '/presence/other')).json, { list: 'other', names: {} })
  t.match(await ask(peer, '/counters/served', { method: 'POST', json: 3 }), { json: { name: 'served', value: 3 } })
  t.match(await ask(peer, '/counters/served', { method: 'POST', json: 'x' }), { status: 400 })
  t.strictSame((await ask(peer, '/counters')).json, { counters: [{ name: 'served', value: 3 }] })
  t.match((await ask(peer, '/metrics')).text, 'telepathine_shared_entries{kind="presence"} 1')
})

t.test('/counters sums each counter incrementally and does not pin it in memory', async (t) => {
  const peer = await served(t)
  const shared = getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry
  // Write the shares directly, as if they came from other peers, so that the counter isn't opened locally.
  const table = shared.tables.peer.gossip.tables.getOrCreate('\0Csum\0')
  const shares = [1e100, 0.5, -1e100, 'no number', 2]
  for (const [i, share] of shares.entries()) shared.tables.write(table, `${i}`, encodeValue(share, 64, 8), undefined)
  t.strictSame((await ask(peer, '/counters')).json, { counters: [{ name: 'sum', value: 2.5 }] })
  t.ok([...shared.walkCounters()].length > shares.length)
  t.equal(table.isPermanent, false)
})

t.test('reading a presence list over HTTP does not keep it in memory after its last entry is removed', async (t) => {
  const peer = await served(t)
  const shared = getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry
  // Add the entry directly, as if it came from another peer, so that the list isn't opened locally.
  const end = shared.presenceTracker.track('room', 'anna', encodeValue(1, 100))
  t.match((await ask(peer, '/presence/room')).json, { names: { anna: [{ meta: 1 }] } })
  t.strictSame([...shared.presenceSizes()], [{ name: 'room', size: 1 }])
  end()
  t.strictSame([...shared.presenceSizes()], [])
})
