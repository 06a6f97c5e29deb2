import t, { type Test } from 'tap'
import { Telepathine, type TelepathineOptions } from '../../lib/index.js'
import { type PeerPort, getPeerPort } from '../../lib/peer/port.js'
import { mayReachWrongSocket, listenerId } from '../../lib/work/listener-id.js'

async function start(t: Test, options: TelepathineOptions = {}): Promise<PeerPort> {
  const peer = await new Telepathine(0, [], options).start().ready()
  t.teardown(() => peer.stop())
  return getPeerPort(peer)
}

t.test("detects when a peer's loopback address might lead to a socket other than that peer's", async (t) => {
  const [own, neighbour] = [await start(t), await start(t)]
  const elsewhere = await start(t, { address: '127.0.0.2', bind: '127.0.0.1' })
  t.equal(listenerId(neighbour), listenerId(own))
  t.notOk(mayReachWrongSocket(own, neighbour.name, listenerId(neighbour)))
  t.ok(mayReachWrongSocket(own, elsewhere.name, listenerId(elsewhere)))
  t.notOk(mayReachWrongSocket(own, '10.0.0.5:1111', 'another machine'), 'other names are the same socket everywhere')
  t.notOk(mayReachWrongSocket(own, neighbour.name, ''), 'the site is unknown')
})
