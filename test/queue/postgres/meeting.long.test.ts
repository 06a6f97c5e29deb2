import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { until } from '../../fixtures/until.js'
import { noPostgres, postgres } from '../fixtures/postgres.js'

t.setTimeout(120_000)

t.test('peers with only a URL and a key form one cluster for each queue', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  const join = async (name: string) => {
    const queue = await openQueue(server.url, { name })
    const peer = new Telepathine(0, () => queue.peers(), { address: 'auto', network: 'the key of this test' })
    const work = new Dispatcher(peer, { queue })
    await peer.start().ready()
    const leave = async (): Promise<void> => {
      await work.stop({ grace: 0 })
      await queue.close()
      await peer.stop()
    }
    t.teardown(leave)
    return { queue, peer, leave }
  }
  const [first, second, third, other] = await Promise.all([join('app'), join('app'), join('app'), join('other')])
  const app = [first, second, third]
  await until(() => app.every(({ peer }) => peer.livePeers().length === 2))
  t.match(first.peer.name, /^127\.0\.0\.1:/, 'the source of the route to the database')
  await until(async () => (await first.queue.peers()).length === 3)
  t.strictSame((await first.queue.peers()).toSorted(), app.map(({ peer }) => peer.name).toSorted())
  t.strictSame(other.peer.livePeers(), [])
  await third.leave()
  t.notOk((await first.queue.peers()).includes(third.peer.name), 'a closed queue lists its peer no longer')
})
