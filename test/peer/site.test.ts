import t, { type Test } from 'tap'
import { Telepathine, type TelepathineOptions } from '../../lib/index.js'
import { type PeerPort, portOf } from '../../lib/peer/port.js'
import { dialsElsewhere, siteOf } from '../../lib/peer/site.js'

async function start(t: Test, options: TelepathineOptions = {}): Promise<PeerPort> {
  const peer = await new Telepathine(0, [], options).start().ready()
  t.teardown(() => peer.stop())
  return portOf(peer)
}

t.test('a loopback name reaches a member only if it listens there, on this network stack', async (t) => {
  const [own, neighbour] = [await start(t), await start(t)]
  const elsewhere = await start(t, { address: '127.0.0.2', bind: '127.0.0.1' })
  t.equal(siteOf(neighbour), siteOf(own))
  t.notOk(dialsElsewhere(own, neighbour.name, siteOf(neighbour)))
  t.ok(dialsElsewhere(own, elsewhere.name, siteOf(elsewhere)))
  t.notOk(dialsElsewhere(own, '10.0.0.5:1111', 'another machine'), 'other names are the same socket everywhere')
  t.notOk(dialsElsewhere(own, neighbour.name, ''), 'release 1.2.0 has no site')
})
