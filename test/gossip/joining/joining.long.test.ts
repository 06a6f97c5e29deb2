import t from 'tap'
import { loadRelease } from '../../../simulation/release.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { previousRelease, releasedPackage } from '../../fixtures/release.js'
import { Cluster, Peer } from '../fixtures/cluster.js'

t.setTimeout(fileTimeoutMs)

t.test(
  `a new peer in a ${previousRelease.version} cluster reports that it has joined only once it has all keys`,
  async (t) => {
    const { Gossip, defaultConfig } = await loadRelease(await releasedPackage())
    for (const streamBytesPerMs of [100_000, 20]) {
      const cluster = new Cluster()
      for (let i = 1; i <= 5; i++) {
        const name = `10.0.0.${i}:9000`
        const peer = new Peer(cluster, name, new Gossip(defaultConfig, cluster.random.fork(name)))
        cluster.peers.push(peer)
        peer.start(1, cluster.peers.slice(0, 1))
      }
      cluster.until(() => cluster.isWhole(), 5_000)
      const others = [...cluster.peers]
      for (const peer of others) for (let i = 0; i < 300; i++) peer.set(`key ${i}`, 'x'.repeat(50))
      cluster.run(2_000)
      cluster.streamBytesPerMs = streamBytesPerMs
      const late = cluster.add({}, '10.0.0.9:9000').start(cluster.now, [others[0] as Peer])
      const ms = cluster.until(() => late.reported('joined').length > 0, 60_000)
      t.equal(
        others.reduce((sum, other) => sum + late.keys(other).length, 0),
        1_500,
        `after ${ms} ms`,
      )
      t.equal(late.live().length, 5)
    }
  },
)
