import t from 'tap'
import { isInSync, findDifferences } from '../../../simulation/checks/convergence.js'
import { FakePeer } from '../fixtures/harness.js'

function pair(): [FakePeer, FakePeer] {
  const two: [FakePeer, FakePeer] = [new FakePeer(0), new FakePeer(1)]
  two[0].others = ['peer1']
  two[1].others = ['peer0']
  for (const witness of two) witness.has('peer1', 'k', 'v', 3)
  for (const witness of two) witness.sees('peer1', { incarnation: 1 })
  return two
}

t.test('converged peers have no differences', async (t) => {
  const [a, b] = pair()
  t.strictSame(findDifferences([a, b]), [])
  t.ok(isInSync(a, b))
})

t.test('describes each kind of difference between peers', async (t) => {
  const faults: [(a: FakePeer) => void, string][] = [
    [(a) => (a.others = []), 'peer0 does not consider peer1 alive'],
    [(a) => (a.others = ['peer1', 'peer9']), 'peer0 considers peer9 alive'],
    [(a) => a.sees('peer1', { incarnation: 7 }), 'peer0 has incarnation 7 of peer1, not 1'],
    [(a) => a.readings.clear(), 'k of peer1 at peer0 is missing'],
    [(a) => a.has('peer1', 'k', 'v', 2), 'k of peer1 at peer0 is 2, not 3'],
    [(a) => a.has('peer1', 'k', 'w', 3), 'k of peer1 at peer0 has another value'],
    [(a) => a.has('peer1', 'old', 'v', 1), 'old of peer1 at peer0 is still there'],
  ]
  for (const [plant, found] of faults) {
    const [a, b] = pair()
    plant(a)
    t.strictSame(findDifferences([a, b]), [found])
  }
})
