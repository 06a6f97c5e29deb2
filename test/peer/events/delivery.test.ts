import t from 'tap'
import type { HearHandler, Telepathine } from '../../../lib/index.js'
import { World } from '../../fixtures/world.js'

t.test('hear and hearOnce pass the name of the event, which stays right after an await', async (t) => {
  const world = new World()
  const [a, b] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const names: string[] = []
  const heard: HearHandler = async (_data, _from, event) => names.push(await Promise.resolve(event))
  b.hear('order:*', heard)
  b.hearOnce('order:*', heard)
  a.say('order:new', 1)
  a.say('order:paid', 1)
  await world.run(50)
  t.strictSame(names, ['order:new', 'order:new', 'order:paid'])
  await world.stop()
})
