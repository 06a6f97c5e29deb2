import type { BarePeer } from '../peers/bare-peer.js'
import { Cluster, membershipChartTitle } from './cluster.js'
import { rounded } from './statistics.js'
import { choices } from './choices.js'
import type { Scenario } from './scenario.js'

const warmUpMs = 5_000

/**
 * Time limit for the two sides of the partition to declare each other dead. `convergenceTimeoutMs` applies once the
 * partition heals.
 */
const detectionTimeoutMs = 30_000
const convergenceTimeoutMs = 60_000

/** Number of keys that each peer sets during the partition. */
const keys = 5

/** Measures how long a cluster takes to detect a partition, and to recover from it. */
export const partition: Scenario = {
  ...choices.partition,
  chartTitle: membershipChartTitle,
  run(settings, progress, onCue) {
    const peers = settings.peers ?? 50
    const loss = settings.loss ?? 0.01
    const seconds = settings.seconds ?? 30
    const latencyMs = settings.latencyMs ?? ([0.5, 1.5] as const)
    const cluster = new Cluster({ peers, seed: settings.seed, conditions: { loss, latencyMs }, onCue })
    const isAssembled = cluster.startAndJoinAll(progress)
    cluster.world.run(warmUpMs)
    const one = cluster.peers.filter(({ index }) => index % 3 === 0)
    const other = cluster.peers.filter(({ index }) => index % 3 !== 0)
    cluster.announceAction({ kind: 'cut', sides: [one, other] })
    cluster.world.network.partition(one.map(({ index }) => index))
    const partitionedAtMs = cluster.nowMs
    const isAlone = (side: readonly BarePeer[]): boolean => side.every((peer) => peer.live().length === side.length - 1)
    const isSplit = cluster.world.runUntil(() => isAlone(one) && isAlone(other), detectionTimeoutMs)
    const splitMs = rounded(cluster.nowMs - partitionedAtMs)
    progress(`partitioned: detected by all after ${splitMs} ms`)
    cluster.announceAction({ kind: 'write', keys })
    for (const peer of cluster.peers) {
      for (let key = 0; key < keys; key++) peer.set(`key ${key}`, Uint8Array.of(peer.index & 255, key))
    }
    cluster.world.run(Math.max(0, seconds * 1_000 - splitMs))
    cluster.announceAction({ kind: 'heal' })
    cluster.world.network.heal()
    const healedMs = cluster.nowMs
    const isTogether = cluster.world.runUntil(() => cluster.isMembershipComplete(), convergenceTimeoutMs)
    const togetherMs = rounded(cluster.nowMs - healedMs)
    const isConverged = cluster.runUntilConverged(convergenceTimeoutMs)
    const convergedMs = rounded(cluster.nowMs - healedMs)
    return cluster.outcome(
      { peers, loss, partedSeconds: seconds, splitMs, togetherMs, convergedMs },
      isAssembled && isSplit && isTogether && isConverged,
    )
  },
}
