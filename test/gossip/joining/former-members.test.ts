import t from 'tap'
import { FullPeer } from '../../../simulation/peers/full-peer.js'
import { Service } from '../../host/fixtures/service.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'

t.test("an unrelated peer that reuses a departed member's address is never drawn into the cluster", async (t) => {
  const cluster = Cluster.formed(3)
  const [seed, worker, other] = cluster.peers as [Peer, Peer, Peer]
  seed.set('key', 'value')
  worker.leave()
  cluster.run(1_000)
  const stranger = cluster.again(worker).start(cluster.now)
  cluster.run(10_000)
  other.leave()
  cluster.run(1_000)
  seed.gossip.beginLeave(cluster.now, cluster.now + 5_000)
  seed.perform()
  cluster.run(5_000)
  t.strictSame([stranger.gossip.view.peers('all'), stranger.gossip.view.isFounder], [[], true])
})

t.test("peers keep contacting a crashed member's address even while a seed is alive", async (t) => {
  const cluster = Cluster.formed(3)
  const worker = cluster.peers[1] as Peer
  worker.crash()
  cluster.run(30_000)
  const again = cluster.again(worker).start(cluster.now)
  cluster.run(1_500)
  t.strictSame([again.live().length, again.gossip.view.isFounder], [2, false])
})

for (const listed of [[0, 2], [2], []]) {
  const isSeed = listed.includes(0)
  t.test(`only a non-seed peer dials former members if the seeds are down (seeds: ${listed.join()})`, async (t) => {
    const service = new Service(0, 1)
    const nameOf = (at: number): string => service.peers[at]!.machine.name
    let known = [1]
    service.add(() => [...known, ...listed].map(nameOf), 1)
    service.peers.push(new FullPeer(service.world, [], {}), new FullPeer(service.world, [], {}))
    service.start(0, 1)
    await service.run(6_000)
    known = []
    await service.run(6_000)
    void service.peers[1]!.peer.stop()
    await service.run(3_000)
    service.peers[1]!.recreate().start()
    await service.run(6_000)
    t.equal(service.sizes[0], isSeed ? 1 : 2)
  })
}
