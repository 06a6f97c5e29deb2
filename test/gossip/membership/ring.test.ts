import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { getIdentity } from '../../../lib/gossip/identity.js'
import { Member } from '../../../lib/gossip/membership/member.js'
import { Ring, type Arc } from '../../../lib/gossip/membership/ring.js'
import { assertProperty } from '../../fixtures/holds.js'
import { nameOf, stranger } from '../fixtures/members.js'

const everybody = Array.from({ length: 300 }, (_, i) => stranger(nameOf(i)))

const ringOf = (which: 0 | 1, members: readonly Member[]): Ring => {
  const ring = new Ring(which)
  for (const member of members) ring.add(member)
  return ring
}

const some = fc
  .uniqueArray(fc.nat(everybody.length - 1), { minLength: 1, maxLength: 120 })
  .map((picks) => picks.map((i) => everybody[i] as Member))
const which = fc.constantFrom<0 | 1>(0, 1)
const all = () => true

/**
 * Counts how often each member receives a broadcast from `origin`. Each relay splits its arc (the ring segment that it
 * must cover) using its own view of the ring.
 */
function broadcast(
  origin: Member,
  which: 0 | 1,
  count: number,
  seenBy: (member: Member) => Ring,
  reachable = (_: Member) => true,
): Map<Member, number> {
  const got = new Map<Member, number>()
  const relay = (member: Member, until: number): void => {
    for (const { head, until: end } of seenBy(member).arcs(member, until, count, reachable)) {
      got.set(head, (got.get(head) ?? 0) + 1)
      assert.ok((got.get(head) as number) < 10, 'an endless relay')
      relay(head, end)
    }
  }
  relay(origin, origin.identity.positions[which])
  return got
}

t.test('a broadcast that excludes some members reaches each remaining member exactly once', async () => {
  assertProperty(
    fc.property(some, which, fc.integer({ min: 1, max: 9 }), fc.array(fc.nat()), (members, which, count, picks) => {
      const [origin, ...others] = members as [Member, ...Member[]]
      const ring = ringOf(which, members)
      const excluded = new Set(others.filter((_, i) => picks.some((pick) => pick % others.length === i)))
      const isKept = (member: Member): boolean => !excluded.has(member)
      const covered = ({ head, until }: Arc): Member[] =>
        until === head.identity.positions[which]
          ? [head]
          : [head, ...ring.arcs(head, until, count, all).flatMap(covered)]
      const arcs = ring.arcs(origin, origin.identity.positions[which], count, isKept)
      const reached = arcs.flatMap((arc) => ring.excludeFromArc(arc, excluded, isKept)).flatMap(covered)
      const names = (list: Member[]): string[] => list.map(({ name }) => name).sort()
      assert.deepEqual(names(reached), names(others.filter(isKept)))
    }),
  )
})

t.test('a broadcast reaches every other member exactly once, on either ring and with any fan-out', async () => {
  assertProperty(
    fc.property(some, which, fc.integer({ min: 1, max: 20 }), fc.nat(), (members, which, arcs, pick) => {
      const origin = members[pick % members.length] as Member
      const ring = ringOf(which, members)
      const got = broadcast(origin, which, arcs, () => ring)
      assert.equal(got.size, members.length - 1)
      assert.equal(got.has(origin), false)
      for (const times of got.values()) assert.equal(times, 1)
    }),
  )
})

t.test('a broadcast needs a logarithmic number of hops', async (t) => {
  const ring = ringOf(0, everybody)
  let deepest = 0
  const relay = (member: Member, until: number, hops: number): void => {
    deepest = Math.max(deepest, hops)
    for (const arc of ring.arcs(member, until, 8, all)) relay(arc.head, arc.until, hops + 1)
  }
  relay(everybody[0] as Member, everybody[0]!.identity.positions[0], 0)
  t.equal(deepest, 3, '8 + 64 + 512 > 300')
})

t.test('a broadcast from a member that is not on the ring reaches all others', async () => {
  assertProperty(
    fc.property(some, which, fc.integer({ min: 1, max: 20 }), (members, which, arcs) => {
      const [origin, ...others] = members as [Member, ...Member[]]
      const ring = ringOf(which, others)
      assert.equal(broadcast(origin, which, arcs, () => ring).size, others.length)
    }),
  )
})

t.test('unreachable members do not prevent a broadcast from reaching the others', async () => {
  assertProperty(
    fc.property(some, which, fc.integer({ min: 1, max: 20 }), fc.func(fc.boolean()), (members, which, arcs, coin) => {
      const [origin] = members as [Member]
      const ring = ringOf(which, members)
      const reachable = (member: Member): boolean => coin(member.name)
      const got = broadcast(origin, which, arcs, () => ring, reachable)
      for (const member of members) if (member !== origin && reachable(member)) assert.equal(got.get(member), 1)
      for (const times of got.values()) assert.equal(times, 1)
    }),
  )
})

t.test('the relay chosen for a ring segment is reachable, unless no member of the segment is', async () => {
  assertProperty(
    fc.property(some, which, fc.integer({ min: 1, max: 20 }), fc.func(fc.boolean()), (members, which, count, coin) => {
      const [origin] = members as [Member]
      const ring = ringOf(which, members)
      const reachable = (member: Member): boolean => coin(member.name)
      const from = origin.identity.positions[which]
      const after = (place: number): number => (place - from - 1) >>> 0
      let start = 0
      for (const { head, until } of ring.arcs(origin, from, count, reachable)) {
        const places = members.map((member) => [member, after(member.identity.positions[which])] as const)
        const arc = places.filter(([member, at]) => member !== origin && at >= start && at < after(until))
        assert.ok(arc.some(([member]) => member === head))
        assert.equal(
          reachable(head),
          arc.some(([member]) => reachable(member)),
        )
        start = after(until)
      }
    }),
  )
})

t.test('members with equal positions are ordered by name', async (t) => {
  const [a, b] = [1, 2].map((i) => new Member({ ...getIdentity(nameOf(i), 1), positions: [7, 7] })) as [Member, Member]
  for (const members of [
    [a, b],
    [b, a],
  ]) {
    const ring = ringOf(0, members)
    t.same([ring.at(0)?.name, ring.at(1)?.name], [a.name, b.name])
    ring.remove(b)
    t.equal(ring.size, 1)
  }
})

t.test('a broadcast neither loops nor floods when members have different views of the ring', async () => {
  assertProperty(
    fc.property(
      some,
      which,
      fc.integer({ min: 2, max: 20 }),
      fc.func(fc.integer({ min: 0, max: 9 })),
      (members, which, arcs, missing) => {
        const [origin] = members as [Member]
        const seen = new Map(
          members.map((viewer) => [
            viewer,
            ringOf(
              which,
              members.filter((other) => other === viewer || missing(viewer.name, other.name) > 0),
            ),
          ]),
        )
        const got = broadcast(origin, which, arcs, (member) => seen.get(member) as Ring)
        const messages = [...got.values()].reduce((sum, times) => sum + times, 0)
        assert.ok(messages <= 2 * members.length, `${messages} messages to ${members.length}`)
      },
    ),
  )
})

t.test('following() and preceding() are inverses of each other', async () => {
  assertProperty(
    fc.property(some, which, fc.integer({ min: 1, max: 12 }), (members, which, count) => {
      const ring = ringOf(which, members)
      for (const member of members) {
        const following = ring.following(member, count)
        assert.equal(following.length, Math.min(count, members.length - 1))
        assert.equal(new Set(following).size, following.length)
        assert.ok(!following.includes(member))
        for (const other of following) assert.ok(ring.preceding(other, count).includes(member))
        for (const other of ring.preceding(member, count)) assert.ok(ring.following(other, count).includes(member))
      }
    }),
    60,
  )
})

t.test('members are ordered by position, regardless of the order of additions and removals', async () => {
  assertProperty(
    fc.property(some, which, fc.array(fc.nat()), (members, which, leaving) => {
      const ring = ringOf(which, members)
      const left = new Set(members)
      for (const member of members) ring.add(member)
      for (const pick of leaving) {
        const member = members[pick % members.length] as Member
        ring.remove(member)
        left.delete(member)
      }
      const places = Array.from({ length: ring.size }, (_, i) => ring.at(i) as Member)
      assert.deepEqual(new Set(places), left)
      for (let i = 1; i < places.length; i++)
        assert.ok(places[i - 1]!.identity.positions[which] < places[i]!.identity.positions[which])
    }),
  )
})

t.test('a ring with one member has no neighbors and no segments to broadcast to', async (t) => {
  const [self] = everybody as [Member]
  const ring = ringOf(0, [self])
  t.same(ring.following(self, 8), [])
  t.same(ring.preceding(self, 8), [])
  t.same(ring.arcs(self, self.identity.positions[0], 8, all), [])
  t.same(new Ring(0).arcs(self, 17, 8, all), [])
})
