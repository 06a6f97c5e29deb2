import t from 'tap'
import { PresenceCheck } from '../../../simulation/checks/presence.js'
import { FakePeer } from '../fixtures/harness.js'

t.test('join and leave events must alternate, and must refer to an entry that was really added', async (t) => {
  const found: string[] = []
  const check = new PresenceCheck((invariant, peers) => found.push(`${invariant} ${peers.join()}`))
  const [first, second] = [new FakePeer(0), new FakePeer(1)]
  check.recordTrack(first, 'anna')
  for (const observer of [first, second]) check.recordChange(observer, 'join', 'anna')
  check.recordChange(first, 'leave', 'anna')
  check.recordChange(first, 'join', 'anna')
  t.strictSame(found, [])
  check.recordChange(second, 'join', 'anna')
  check.recordChange(first, 'leave', 'ben')
  check.recordChange(first, 'join', 'ben')
  t.strictSame(found, ['join and leave alternate peer1', 'join and leave alternate peer0', 'nothing made up peer0'])
})
