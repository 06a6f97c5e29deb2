import t from 'tap'
import { type HearHandler, Telepathine } from '../../../lib/index.js'
import { until } from '../../fixtures/until.js'
import { World } from '../../fixtures/world.js'

t.test('hear() and hearOnce() handlers receive the event name, which is still correct after an await', async (t) => {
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

t.test('a know() handler added by an event handler receives the keys written just after that event', async (t) => {
  const [a, b] = [new Telepathine(0), new Telepathine(0)]
  t.teardown(() => Promise.all([a.stop(), b.stop()]))
  b.addPeer((await a.start().ready()).name)
  await b.start().joined()
  const keys: string[] = []
  b.hear('now', () => void b.know('*', (_peer, _value, key) => void keys.push(key)))
  a.set('before', 1)
  a.say('now', null)
  a.set('after', 2)
  await until(() => b.getRemote(a.name, 'after') === 2 && keys.length > 0)
  t.strictSame(keys, ['after'])
})
