import t from 'tap'
import { ListedSeeds } from '../../../lib/gossip/joining/listed-seeds.js'
import type { Member } from '../../../lib/gossip/membership/member.js'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { bytesOf, Home, nameOf } from '../fixtures/members.js'

function setting(): { home: Home; seeds: ListedSeeds; meet: (i: number, incarnation?: number) => Member } {
  const home = new Home()
  const meet = (i: number, incarnation = 1): Member => {
    const member = home.mesh.getOrAdd(nameOf(i), incarnation, 0, undefined, 0) as Member
    home.mesh.introduce(member, bytesOf(''))
    return member
  }
  return { home, seeds: new ListedSeeds(home.mesh, seededRandom(1)), meet }
}

/** The addresses that are due until `end`, with their times. */
function dials(seeds: ListedSeeds, end: number, isReceiving = false): [number, string][] {
  const found: [number, string][] = []
  for (let now = seeds.nextWake; now <= end; now = seeds.nextWake) {
    for (const address of seeds.due(now, isReceiving)) found.push([now, address])
  }
  return found
}

t.test('an address is due every second while it is not a live member', async (t) => {
  const { home, seeds, meet } = setting()
  const member = meet(1)
  seeds.set('peers:9000', [nameOf(0), nameOf(1), nameOf(2)], 0)
  t.strictSame(dials(seeds, 2_000), [
    [250, nameOf(2)],
    [1_250, nameOf(2)],
  ])
  meet(2)
  home.mesh.stop(member, 'dead', 2_000)
  t.strictSame(dials(seeds, 3_000), [[2_250, nameOf(1)]])
})

t.test('all addresses have their turn before one has a second, three at a time', async (t) => {
  const { seeds } = setting()
  const addresses = Array.from({ length: 90 }, (_, i) => nameOf(i + 1))
  seeds.set('peers:9000', addresses, 0)
  const early = dials(seeds, 5_000)
  seeds.set('peers:9000', addresses, 5_000)
  const all = [...early, ...dials(seeds, 7_500)]
  t.strictSame(all.map(([, address]) => address).sort(), addresses.toSorted())
  t.strictSame(
    all.slice(0, 4).map(([at]) => at),
    [250, 250, 250, 500],
  )
})

t.test('an address is no longer due when no seed lists it', async (t) => {
  const { seeds } = setting()
  seeds.set('a:9000', [nameOf(1), nameOf(2)], 0)
  seeds.set('b:9000', [nameOf(2)], 0)
  seeds.set('a:9000', [], 0)
  t.strictSame(dials(seeds, 1_000), [[250, nameOf(2)]])
  seeds.set('b:9000', [], 1_000)
  t.strictSame(dials(seeds, 60_000), [])
  t.equal(seeds.nextWake, Infinity)
})

t.test('an address counts as a member while the incarnation lives that answered there', async (t) => {
  const { seeds, meet } = setting()
  seeds.set('peers:9000', ['192.0.2.1:9000'], 0)
  seeds.answered('192.0.2.1:9000', meet(1))
  t.strictSame(dials(seeds, 10_000), [])
  meet(1, 2)
  t.strictSame(seeds.due(10_000, false), ['192.0.2.1:9000'])
})

t.test('a seed that is the name of a live peer has no other addresses', async (t) => {
  const { seeds, meet } = setting()
  seeds.set(nameOf(1), ['192.0.2.1:9000'], 0)
  meet(1)
  t.strictSame(dials(seeds, 10_000), [])
})

t.test('addresses wait while the peer receives the logs of its cluster', async (t) => {
  const { seeds } = setting()
  seeds.set('peers:9000', [nameOf(1)], 0)
  t.strictSame(dials(seeds, 1_000, true), [])
  t.strictSame(dials(seeds, 2_000), [[1_250, nameOf(1)]])
})
