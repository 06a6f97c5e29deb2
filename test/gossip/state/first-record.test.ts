import t from 'tap'
import { KeyIndex } from '../../../lib/gossip/state/key-index.js'
import { World } from '../../fixtures/world.js'

t.test('the first entries of a map do not read the keys that a lone peer has set before', async (t) => {
  const world = new World()
  const peer = world.peer().start()
  await world.run(10)
  for (let i = 0; i < 3_000; i++) peer.set(`own:${i}`, i)
  await world.run(10)
  const read = t.capture(KeyIndex.prototype, 'keyAt', KeyIndex.prototype.keyAt)
  for (let i = 0; i < 100; i++) peer.map('m').set(`entry:${i}`, 'x'.repeat(1_000))
  const keys = read().map(({ returned }) => String(returned))
  t.ok(
    keys.some((key) => key.endsWith('entry:0')),
    'the log has dropped its records',
  )
  t.equal(keys.filter((key) => key.includes('own:')).length, 0)
  await world.stop()
})
