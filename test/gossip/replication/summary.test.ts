import assert from 'node:assert/strict'
import fc from 'fast-check'
import t from 'tap'
import type { Member } from '../../../lib/gossip/membership/member.js'
import { Summary } from '../../../lib/gossip/replication/summary.js'
import { assertProperty } from '../../fixtures/holds.js'
import { nameOf, stranger, type Speaker } from '../fixtures/members.js'

const all = (): boolean => true
const trio = (): Speaker[] => [1, 2, 3].map((i) => stranger(nameOf(i)))

/** Sets a member's version and marks it as changed in the summary. */
const move = (summary: Summary, member: Member, version: number): void => {
  ;(member as Speaker).log.maxVersion = version
  summary.invalidate(member)
}

/** Returns the summary (the state checksum) of three members with the given log versions. */
const numberOf = (versions: readonly number[]): number => {
  const summary = new Summary()
  trio().forEach((member, i) => move(summary, member, versions[i] ?? 0))
  return summary.value(all)
}

t.test('the state checksum depends on the log versions, not on the order of changes', async () => {
  const moves = fc.array(fc.record({ who: fc.nat(2), by: fc.integer({ min: 1, max: 2 ** 40 }), look: fc.boolean() }), {
    maxLength: 50,
  })
  assertProperty(
    fc.property(moves, (moves) => {
      const summary = new Summary()
      const members = trio()
      for (const member of members) summary.invalidate(member)
      for (const { who, by, look } of moves) {
        const member = members[who] as Member
        move(summary, member, member.maxVersion + by)
        if (look) summary.value(all)
      }
      assert.equal(summary.value(all), numberOf(members.map((member) => member.maxVersion)))
    }),
  )
})

t.test('different log versions produce different 48-bit checksums', async () => {
  const versions = fc.array(fc.nat(1_000), { minLength: 3, maxLength: 3 })
  assertProperty(
    fc.property(versions, versions, (a, b) => {
      const [one, other] = [numberOf(a), numberOf(b)]
      assert.ok(Number.isSafeInteger(one) && one >= 0 && one < 2 ** 48)
      assert.equal(one === other, a.join() === b.join())
    }),
    1_000,
  )
})

t.test('a different incarnation produces a different checksum', async (t) => {
  const numbers = [1, 2].map((incarnation) => {
    const summary = new Summary()
    move(summary, stranger(nameOf(1), incarnation), 5)
    return summary.value(all)
  })
  t.not(numbers[0], numbers[1])
})

t.test('the checksum changes when a member dies, but not when it is only suspected', async (t) => {
  const summary = new Summary()
  const [a] = trio() as [Member]
  move(summary, a, 3)
  const alive = summary.value(all)
  a.state = 'suspect'
  summary.invalidate(a)
  t.equal(summary.value(all), alive)
  a.state = 'dead'
  summary.invalidate(a)
  t.not(summary.value(all), alive)
})

t.test('an excluded member does not affect the checksum, and can be included again', async (t) => {
  const summary = new Summary()
  const [a, b] = trio() as [Member, Member]
  move(summary, a, 3)
  const without = summary.value(all)
  move(summary, b, 4)
  const both = summary.value(all)
  summary.invalidate(b)
  t.equal(
    summary.value((member) => member !== b),
    without,
  )
  t.equal(summary.value(all), without, 'members without a change are not checked')
  summary.invalidate(b)
  t.equal(summary.value(all), both)
})

t.test('the checksum is zero when there are no members', async (t) => {
  t.equal(new Summary().value(all), 0)
  t.not(numberOf([0, 0, 0]), 0, 'a member with version 0 counts')
})

t.test('wasRecent() recognizes the latest 64 checksums', async (t) => {
  const summary = new Summary()
  const [a] = trio() as [Member]
  const numbers: number[] = []
  for (let version = 1; version <= 100; version++) {
    move(summary, a, version)
    numbers.push(summary.value(all))
  }
  t.ok(summary.wasRecent(numbers.at(-1) as number))
  t.ok(summary.wasRecent(numbers.at(-64) as number))
  t.notOk(summary.wasRecent(numbers.at(-65) as number))
  t.notOk(summary.wasRecent(numberOf([101, 0, 0])))
})
