import t from 'tap'
import type { Telepathine } from '../../../lib/telepathine.js'
import { Simulation } from '../../../simulation/simulation.js'
import { long } from '../../fixtures/long.js'

const options = { forgetAfterMS: 20_000 }

long('peers that resume from a long stall do not spread the keys of a forgotten peer', async (t) => {
  for (const [sleepers, silent] of [
    [[3], false],
    [[3], true],
    [[3, 4], true],
  ] as const) {
    const sim = new Simulation({ peers: 5, options })
    const owner = sim.peers[2] as Telepathine
    await sim.run(2_000)
    owner.set('session', 'valid')
    await sim.run(1_000)
    for (const sleeper of sleepers) sim.pause(sleeper, 40_000)
    await sim.run(8_000)
    owner.delete('session')
    await sim.run(1_000)
    sim.crash(2, { silent })
    await sim.run(28_000)
    const seen: unknown[] = []
    sim.add().know('session', (_, value) => seen.push(value))
    await sim.run(3_010)
    sim.add().know('session', (_, value) => seen.push(value))
    await sim.run(12_000)
    t.strictSame(seen, [], `${sleepers.length} asleep, owner ${silent ? 'silent' : 'refusing'}`)
    t.strictSame(sim.differences(), [])
  }
})

t.test('after the whole cluster resumes from a long stall, a joining peer gets all keys promptly', async (t) => {
  const sim = new Simulation({ peers: 4, options })
  await sim.run(2_000)
  for (const peer of sim.peers) peer.set('key', peer.name)
  await sim.run(1_000)
  for (const index of sim.peers.keys()) sim.pause(index, 3_600_000)
  await sim.run(3_600_000)
  const late = sim.add()
  let held: unknown[] = []
  void late.joined().then(() => (held = sim.peers.slice(0, 4).map(({ name }) => late.getRemote(name, 'key'))))
  await sim.run(1_000)
  t.strictSame(
    held,
    sim.peers.slice(0, 4).map(({ name }) => name),
  )
})
