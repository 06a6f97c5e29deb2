import t from 'tap'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import type { Telepathine } from '../../../lib/telepathine.js'
import { Simulation } from '../../../simulation/index.js'
import { long } from '../../fixtures/long.js'

const dayMs = 86_400_000

/** Deletes a key, and returns how many days its tombstone lasts. */
function daysOfDeletion(peer: Telepathine, map: string): number {
  peer.map(map).delete('revoked')
  const { gossip, clock } = getPeerPort(peer).getInstance(SharedRegistry)!.tables.peer
  const table = gossip.tables.known('M', map)!
  return (table.deadlineAt(table.find('revoked')) - clock.now()) / dayMs
}

long('a deleted key and a deleted counter stay deleted when a peer returns after 29 days', async (t) => {
  const sim = new Simulation({ peers: 2 })
  await sim.run(2_000)
  const peer = sim.peers[0]!
  peer.map('tokens').set('revoked', 1)
  peer.counter('views').add(5)
  await sim.run(1_000)
  sim.partition([1])
  peer.map('tokens').delete('revoked')
  peer.counter('views').delete()
  for (const index of [0, 1]) sim.pause(index, 29 * dayMs)
  await sim.run(29 * dayMs + 30_000)
  t.equal(sim.peers[1]!.map('tokens').size, 1)
  sim.heal()
  await sim.run(30_000)
  for (const each of sim.peers) t.strictSame([each.map('tokens').size, each.counter('views').value], [0, 0])
})

t.test("a busy map's deletions last a day, without shortening those of other maps", async (t) => {
  const peer = new Simulation({ peers: 1 }).peers[0]!
  for (let i = 0; i < 10_000; i++) peer.map('busy').delete(`key ${i}`)
  t.strictSame([daysOfDeletion(peer, 'busy'), daysOfDeletion(peer, 'quiet')], [1, 30])
})

t.test('deletions last a day once those of all maps take 4 MiB, not counting deleted counters', async (t) => {
  const peer = new Simulation({ peers: 1 }).peers[0]!
  for (let i = 0; i < 35_000; i++) {
    peer.counter(`window ${i}`).add()
    peer.counter(`window ${i}`).delete()
  }
  t.equal(daysOfDeletion(peer, 'quiet'), 30)
  for (let i = 0; i < 5_000; i++) peer.map(`map ${i % 5}`).delete(`key ${i}`.padEnd(800))
  t.equal(daysOfDeletion(peer, 'quiet'), 1)
})
