import t from 'tap'
import { Simulation } from '../../simulation/index.js'

// Two defaults for a deleted key get the same timestamp with a probability of 1 in 64, so it takes many keys.
const keys = Array.from({ length: 500 }, (_, i) => `key ${i}`)

/**
 * Has a peer set defaults for deleted keys on one side of a partition, restart, and set them again on the other side.
 * Returns the keys on which the peers still disagree five minutes after the partition, and after a regular write.
 */
async function setDefaultsTwice(first: string, second: string) {
  const sim = new Simulation({ peers: 3 })
  const mapOf = (index: number) => sim.peers[index]!.map('settings')
  const differing = () => keys.filter((key) => new Set([0, 1, 2].map((index) => mapOf(index).get(key))).size > 1)
  await sim.run(2_000)
  for (const key of keys) mapOf(0).delete(key)
  await sim.run(5_000)

  sim.partition([0, 1], [2])
  for (const key of keys) mapOf(0).setDefault(key, `${first} ${key}`)
  await sim.run(5_000)
  sim.partition([1], [0, 2])
  sim.restart(0)
  await sim.run(10_000)
  for (const key of keys) mapOf(0).setDefault(key, `${second} ${key}`)
  await sim.run(5_000)
  sim.heal()
  await sim.run(300_000)

  const afterHealing = differing()
  for (const key of afterHealing) mapOf(0).set(key, 'written')
  await sim.run(1_000)
  return { afterHealing, afterWrite: differing() }
}

t.test('known issue: Conflicting defaults', async (t) => {
  const { afterHealing, afterWrite } = await setDefaultsTwice('old', 'new')
  t.ok(afterHealing.length > 0, 'peers keep different defaults of the same size')
  t.ok(afterHealing.length < keys.length / 10, 'anti-entropy repairs most keys, so the partition has healed')
  t.strictSame(afterWrite, [], 'the next write resolves the conflict')

  t.strictSame((await setDefaultsTwice('old', 'newer')).afterHealing, [], 'defaults of different sizes converge')
  t.strictSame((await setDefaultsTwice('old', 'old')).afterHealing, [], 'identical defaults converge')
})
