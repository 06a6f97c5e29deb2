import t from 'tap'
import { World } from '../fixtures/world.js'

/** Returns the earlier members-only events that a peer hears if it joins through a seed with this key limit. */
async function heardByJoiningPeer(maxKeyBytes: number): Promise<unknown[]> {
  const world = new World(1)
  const seed = await world.settle(world.peer(0, [], { maxKeyBytes }).start().joined())
  const sender = await world.settle(world.peer(0, [seed.name]).start().joined())
  for (const peer of [seed, sender]) peer.on('error', () => {})
  sender.set('k'.repeat(65), 1)
  sender.say('reload', 'old', { newcomers: false, durationMS: 60_000 })
  await world.run(5_000)
  const heard: unknown[] = []
  const late = world.peer(0, [seed.name])
  late.hear('reload', (data) => heard.push(data))
  await world.settle(late.start().joined())
  await world.run(10_000)
  await world.stop()
  return heard
}

t.test('known issue: Old events reach a new peer', async (t) => {
  t.strictSame(await heardByJoiningPeer(64), ['old'])
  t.strictSame(await heardByJoiningPeer(1_024), [], 'not if all peers have the same limits')
})
