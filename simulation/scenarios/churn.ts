import { pick } from '../../lib/common/pure/random.js'
import type { BarePeer } from '../peers/bare-peer.js'
import { DetectionCheck } from '../checks/detection.js'
import { MemoryLeakCheck } from '../checks/memory.js'
import { Cluster, membershipChartTitle } from './cluster.js'
import { rounded } from './statistics.js'
import { choices } from './choices.js'
import type { Scenario } from './scenario.js'

const settleDelayMs = 5_000

/** Mean interval between membership changes. */
const churnIntervalMs = 250

/** Time limit for convergence after the last change. */
const convergenceTimeoutMs = 60_000

/** Time limit for all peers to detect a crash. */
const detectionTimeoutMs = 10_000

/** How long dead peers are remembered. It is short, so that the run also covers their removal. */
const forgetAfterMs = 20_000

const keysPerPeer = 5

/** Peers keep crashing, leaving and rejoining while others set keys. Checks that no memory leaks. */
export const churn: Scenario = {
  ...choices.churn,
  chartTitle: membershipChartTitle,
  run(settings, progress) {
    const peers = settings.peers ?? 50
    const loss = settings.loss ?? 0.01
    const changes = settings.times ?? 200
    const latencyMs = settings.latencyMs ?? ([0.5, 1.5] as const)
    const conditions = { loss, latencyMs }
    const cluster = new Cluster({ peers, seed: settings.seed, conditions, config: { forgetAfterMs } })
    const isAssembled = cluster.startAndJoinAll(progress)
    const memory = new MemoryLeakCheck(cluster.world.checker.report)
    const detection = cluster.world.checker.add((context) => new DetectionCheck(context, detectionTimeoutMs))
    const writeKeys = (peer: BarePeer): void => {
      for (let key = 0; key < keysPerPeer; key++) peer.set(`key ${key}`, Uint8Array.of(0, key))
    }
    cluster.peers.forEach(writeKeys)
    cluster.world.run(settleDelayMs)
    memory.measureBaseline()
    for (let change = 0; change < changes; change++) {
      // The first peer stays up, so that rejoining peers always find a seed.
      const peer = pick(cluster.random, cluster.peers.slice(1))
      if (peer === undefined) break
      if (!peer.isUp) cluster.start(peer)
      else if (cluster.random.below(2) === 0) {
        detection.recordCrash(peer, cluster.world.up())
        peer.crash(cluster.random.below(2) === 0)
      } else peer.leave()
      const writer = pick(cluster.random, cluster.peers)
      if (writer?.isUp === true) writer.set(`key ${change % keysPerPeer}`, Uint8Array.of(change & 255, change >> 8))
      cluster.world.run(churnIntervalMs * 2 * cluster.random.unit())
      progress(`change ${change + 1} of ${changes}`)
    }
    const endedMs = cluster.nowMs
    const isConverged = cluster.runUntilConverged(convergenceTimeoutMs)
    const convergedMs = rounded(cluster.nowMs - endedMs)
    cluster.world.run(forgetAfterMs + settleDelayMs)
    const up = cluster.peers.filter((peer) => peer.isUp)
    const remembered = up.reduce((sum, peer) => sum + peer.gossip.view.peers('dead').length, 0)
    if (remembered > 0) {
      const expected = `no dead peers after ${forgetAfterMs} ms`
      cluster.world.checker.report('the gone are forgotten', [], expected, `${remembered}`)
    }
    for (const peer of cluster.peers) {
      if (peer.isUp) continue
      cluster.start(peer)
      writeKeys(peer)
    }
    const isWhole = cluster.runUntilConverged(convergenceTimeoutMs)
    cluster.world.run(forgetAfterMs + settleDelayMs)
    memory.compareWithBaseline()
    const { falseDeaths } = detection
    return cluster.outcome(
      { peers, loss, changes, up: up.length, convergedMs, remembered, falseDeaths },
      isAssembled && isConverged && isWhole,
    )
  },
}
