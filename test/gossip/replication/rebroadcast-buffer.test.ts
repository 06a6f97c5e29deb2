import t from 'tap'
import { Cluster } from '../fixtures/cluster.js'
import { fail } from '../fixtures/failures.js'

t.test('without UDP, a key still reaches all live peers if some relays have just crashed', async (t) => {
  const cluster = Cluster.formed(30, { udp: false })
  const origin = cluster.peers[1]!
  for (const victim of cluster.peers.slice(20)) victim.crash()
  origin.set('k', '1')
  cluster.run(12)
  t.same(
    cluster.peers.filter((peer) => peer.up && peer.get(origin, 'k') !== '1').map(({ name }) => name),
    [],
  )
})

t.test('without UDP, all survivors detect within 20 ms that half of the peers have crashed', async (t) => {
  const cluster = Cluster.formed(30, { udp: false })
  t.ok(fail(cluster, cluster.peers.slice(15), 'crash') <= 20)
})
