import type { BarePeer } from '../peers/bare-peer.js'
import { Cluster } from './cluster.js'
import { cumulativeCurve, quantile, rounded } from './statistics.js'
import { choices } from './choices.js'
import type { Scenario } from './scenario.js'
import { totalTraffic } from '../world/traffic.js'

/** The interval between updates, which is long enough for each one to reach all peers before the next. */
const updateIntervalMs = 500

/** The delay before the first update, which lets the traffic from joining die down. */
const warmUpMs = 10_000

/** Time limit for all updates to reach all peers. */
const deliveryTimeoutMs = 60_000

const valueBytes = 100

/** Measures how long a new value takes to reach each peer, and the traffic that it causes. */
export const converge: Scenario = {
  ...choices.converge,
  chartTitle: 'Peers that have an update, by time since it was set',
  chartScale: 'logarithmic',
  run(settings, progress, onCue) {
    const peers = settings.peers ?? 100
    const loss = settings.loss ?? 0.01
    const updates = settings.times ?? 20
    const cluster = new Cluster({
      peers,
      seed: settings.seed,
      conditions: { loss, latencyMs: settings.latencyMs ?? [0.5, 1.5] },
      onCue,
    })
    const isAssembled = cluster.startAndJoinAll(progress)
    cluster.world.run(warmUpMs)
    cluster.takeTraffic()
    const startMs = cluster.nowMs
    const setAtMs: number[] = []
    const latenciesMs = new Float64Array(updates * (peers - 1))
    let reached = 0
    cluster.onNotice = (_, notice) => {
      if (notice.kind !== 'set') return
      const update = Number(notice.key.slice(1))
      latenciesMs[reached++] = cluster.nowMs - (setAtMs[update] ?? 0)
    }
    for (let update = 0; update < updates; update++) {
      const value = new Uint8Array(valueBytes).map(() => cluster.random.below(256))
      setAtMs.push(cluster.nowMs)
      const origin = cluster.peers[cluster.random.below(peers)] as BarePeer
      const key = `u${update}`
      cluster.announceAction({ kind: 'set', origin, key, value })
      origin.set(key, value)
      cluster.world.run(updateIntervalMs)
      progress(`update ${update + 1} of ${updates}: ${reached} of ${(update + 1) * (peers - 1)} reached`)
    }
    const isConverged = cluster.world.runUntil(() => reached === updates * (peers - 1), deliveryTimeoutMs)
    const sent = cluster.takeTraffic()
    const seconds = (cluster.nowMs - startMs) / 1_000
    const reachedMs = latenciesMs.subarray(0, reached)
    const p50Ms = rounded(quantile(reachedMs, 0.5))
    return cluster.outcome(
      {
        peers,
        loss,
        updates,
        p50Ms,
        p99Ms: rounded(quantile(reachedMs, 0.99)),
        maxMs: rounded(reachedMs.at(-1) ?? 0),
        messagesPerPeerPerUpdate: rounded(sent.news.messages / peers / updates),
        bytesPerPeerPerSecond: rounded(totalTraffic(sent).bytes / peers / seconds),
      },
      isAssembled && isConverged,
      cumulativeCurve(reachedMs, latenciesMs.length),
    )
  },
}
