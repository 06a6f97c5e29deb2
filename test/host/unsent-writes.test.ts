import { queryObjects } from 'node:v8'
import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import { PeerLink } from '../../lib/net/tcp/link.js'
import { until } from '../fixtures/until.js'

t.test('a peer that sends events does not leak connections to peers that have left', async (t) => {
  const sender = await new Telepathine(0, [], { udp: false }).start().ready()
  t.teardown(() => sender.stop())
  const visit = async (round: number): Promise<void> => {
    const receiver = new Telepathine(0, [sender.name], { udp: false })
    const heard: unknown[] = []
    receiver.hear('round', (value) => void heard.push(value))
    await receiver.start().joined()
    sender.say('round', round)
    await until(() => heard.includes(round))
    await receiver.stop()
  }
  for (let round = 0; round < 12; round++) await visit(round)
  const links = queryObjects(PeerLink, { format: 'count' })
  t.ok(links <= 3, `${links} links are in memory after 12 peers have left`)
})
