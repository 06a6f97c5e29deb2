import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import { getIdentity } from '../../../lib/gossip/identity.js'
import { Member } from '../../../lib/gossip/membership/member.js'
import { MemberIndex } from '../../../lib/gossip/membership/member-index.js'
import { assertProperty } from '../../fixtures/holds.js'
import { nameOf } from '../fixtures/members.js'

/** Creates a member with one of only a few ring positions and ID hashes, so that most members collide. */
const crowded = (i: number): Member => {
  const place = i % 5
  return new Member({ ...getIdentity(nameOf(i), 1), positions: [place, place], id: (i % 3) + 0x1_0000_0000 * i })
}

t.test('finds exactly the current members by name and id, despite collisions', async () => {
  const steps = fc.array(fc.record({ who: fc.nat(60), adds: fc.boolean() }), { maxLength: 200 })
  assertProperty(
    fc.property(steps, fc.boolean(), (steps, collide) => {
      const members = Array.from({ length: 61 }, (_, i) =>
        collide ? crowded(i) : new Member(getIdentity(nameOf(i), 1)),
      )
      const memberIndex = new MemberIndex()
      const model = new Set<Member>()
      for (const { who, adds } of steps) {
        const member = members[who] as Member
        if (!collide) assert.equal(memberIndex.getByName(member.name), model.has(member) ? member : undefined)
        if (adds && !model.has(member)) memberIndex.add(member)
        if (adds) model.add(member)
        else {
          memberIndex.remove(member)
          model.delete(member)
        }
      }
      assert.equal(memberIndex.size, model.size)
      assert.deepEqual(new Set(memberIndex.all()), model)
      for (const member of members) {
        const expected = model.has(member) ? member : undefined
        assert.equal(memberIndex.getById(member.identity.id), expected)
        if (!collide) assert.equal(memberIndex.getByName(member.name), expected)
      }
    }),
  )
})

t.test('finds members among thousands', async (t) => {
  const memberIndex = new MemberIndex()
  for (let i = 0; i < 5_000; i++) memberIndex.add(new Member(getIdentity(nameOf(i), i)))
  for (const i of [0, 1, 4_999]) t.equal(memberIndex.getByName(nameOf(i))?.identity.incarnation, i)
  t.equal(memberIndex.getByName(nameOf(5_000)), undefined)
  t.equal(memberIndex.getById(getIdentity(nameOf(77), 77).id)?.name, nameOf(77))
})
