import t from 'tap'
import { Batches, type BulkDeps } from '../../../lib/gossip/bulk/batches.js'
import { Kind } from '../../../lib/gossip/state/entry.js'
import { Writer } from '../../../lib/gossip/wire/bytes.js'
import { bytesOf, nameOf } from '../fixtures/members.js'
import { Owner } from '../fixtures/relay.js'

t.test('a log that grows faster than it is sent does not starve the other logs', async (t) => {
  const owner = new Owner()
  const { memberList } = owner.home
  const other = memberList.getOrAdd(nameOf(1), 1, 0, undefined, 1_600)!
  memberList.introduce(other, bytesOf(''))
  let serial = 0
  const grow = (): void => {
    for (let i = 0; i < 3; i++) owner.write(Kind.set, `key ${serial++}`, 'x'.repeat(600), Infinity)
  }
  grow()
  const needs = [memberList.self, other].map((member) => ({ member, from: 0 }))
  const deps = { memberList, sections: owner.sections } as BulkDeps
  const batches = new Batches(deps, { name: nameOf(2), incarnation: 1 }, needs)
  const remaining: number[] = []
  for (let i = 0; i < 6; i++) {
    batches.write(new Writer(), 1_000, 'atLeastOne', 1_600)
    remaining.push(batches.remaining.length)
    grow()
  }
  t.strictSame(remaining, [2, 2, 2, 1, 1, 1], 'the other log follows the three entries that existed at the start')
  t.equal(batches.current, memberList.self)
})
