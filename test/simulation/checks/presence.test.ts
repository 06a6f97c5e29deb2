import t from 'tap'
import { Presences } from '../../../simulation/checks/presence.js'
import { FakePeer } from '../fixtures/harness.js'

t.test('joins and leaves in turn pass, others are violations', async (t) => {
  const found: string[] = []
  const check = new Presences((invariant, peers) => found.push(`${invariant} ${peers.join()}`))
  const [first, second] = [new FakePeer(0), new FakePeer(1)]
  check.tracks(first, 'anna')
  for (const observer of [first, second]) check.reported(observer, 'join', 'anna')
  check.reported(first, 'leave', 'anna')
  check.reported(first, 'join', 'anna')
  t.strictSame(found, [])
  check.reported(second, 'join', 'anna')
  check.reported(first, 'leave', 'ben')
  check.reported(first, 'join', 'ben')
  t.strictSame(found, ['join and leave alternate peer1', 'join and leave alternate peer0', 'nothing made up peer0'])
})
