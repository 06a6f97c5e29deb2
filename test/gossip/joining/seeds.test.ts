import t from 'tap'
import type { Member } from '../../../lib/gossip/membership/member.js'
import { Seeds } from '../../../lib/gossip/joining/seeds.js'
import { bytesOf, Home, nameOf } from '../fixtures/members.js'

const setting = (): { home: Home; seeds: Seeds; meet: (i: number) => Member } => {
  const home = new Home()
  const meet = (i: number): Member => {
    const member = home.mesh.getOrAdd(nameOf(i), 1, 0, undefined, 0) as Member
    home.mesh.introduce(member, bytesOf(''))
    return member
  }
  return { home, seeds: new Seeds(), meet }
}

/** Times until `end` at which a seed is due. */
const asked = (home: Home, seeds: Seeds, end: number, start = 0): number[] => {
  const times: number[] = []
  for (let now = start; now <= end; now++) if (seeds.due(home.mesh, now).length > 0) times.push(now)
  return times
}

t.test('a new seed is due at once, then after growing pauses of up to a second', async (t) => {
  const { home, seeds } = setting()
  t.equal(seeds.nextWake(home.mesh), Infinity)
  t.ok(seeds.add('elsewhere:9000'))
  t.ok(seeds.nextWake(home.mesh) <= 0)
  t.same(asked(home, seeds, 5_000), [0, 50, 150, 350, 750, 1_550, 2_550, 3_550, 4_550])
  t.equal(seeds.nextWake(home.mesh), 5_550)
})

t.test('added seeds that have been silent for a minute share one dial a second', async (t) => {
  const { home, seeds } = setting()
  const added = Array.from({ length: 20 }, (_, i) => nameOf(i + 1))
  for (const address of added) seeds.add(address, true)
  seeds.add('given:9000')
  const dials = (start: number, end: number): string[] => {
    const all: string[] = []
    for (let now = start; now < end; now = seeds.nextWake(home.mesh)) all.push(...seeds.due(home.mesh, now))
    return all
  }
  dials(0, 70_000)
  const late = dials(seeds.nextWake(home.mesh), 90_000)
  t.strictSame(late.filter((each) => each !== 'given:9000').sort(), added.toSorted())
  t.equal(late.length, 40, 'the given seed keeps its pace')
  seeds.add(nameOf(1), true)
  t.ok(
    dials(seeds.nextWake(home.mesh), 95_000).filter((each) => each === nameOf(1)).length >= 4,
    'one that is added again',
  )
})

t.test('a seed is added once', async (t) => {
  const { home, seeds } = setting()
  t.ok(seeds.add('elsewhere:9000'))
  t.notOk(seeds.add('elsewhere:9000'))
  t.same(seeds.due(home.mesh, 0), ['elsewhere:9000'])
})

t.test('a seed is not due while its peer is alive, and due again after it stops', async (t) => {
  const { home, seeds, meet } = setting()
  seeds.add('seed.example.com:9000')
  seeds.due(home.mesh, 0)
  const member = meet(1)
  seeds.answered('seed.example.com:9000', nameOf(1))
  t.same(asked(home, seeds, 10_000, 1), [])
  home.mesh.stop(member, 'dead', 10_000)
  const [first = Infinity, second] = asked(home, seeds, 12_100, 10_001)
  t.ok(first <= 11_000)
  t.equal(second, first + 1_000)
})

t.test('a seed whose address is the name of a live member is not due', async (t) => {
  const { home, seeds, meet } = setting()
  meet(1)
  seeds.add(nameOf(1))
  t.same(asked(home, seeds, 3_000), [])
})

t.test('the local peer is not contacted as a seed', async (t) => {
  const { home, seeds } = setting()
  seeds.add(nameOf(0))
  seeds.add('alias.example.com:9000')
  seeds.answered('alias.example.com:9000', nameOf(0))
  t.same(asked(home, seeds, 3_000), [])
})

t.test('a restart makes all seeds due again', async (t) => {
  const { home, seeds, meet } = setting()
  seeds.add('seed.example.com:9000')
  meet(1)
  seeds.answered('seed.example.com:9000', nameOf(1))
  t.same(asked(home, seeds, 3_000), [])
  seeds.restart(3_001)
  t.same(asked(home, seeds, 3_100, 3_001), [3_001, 3_051])
})

t.test('an answer from an address that is not a seed is ignored', async (t) => {
  const { home, seeds } = setting()
  seeds.answered('elsewhere:9000', nameOf(1))
  t.equal(seeds.nextWake(home.mesh), Infinity)
})
