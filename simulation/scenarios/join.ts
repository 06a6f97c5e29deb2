import { Cluster } from './cluster.js'
import { cumulativeCurve, quantile, rounded } from './statistics.js'
import { choices } from './choices.js'
import type { Scenario } from './scenario.js'

const warmUpMs = 5_000

/** The delay after each join. */
const joinIntervalMs = 2_000

const joinTimeoutMs = 30_000

/** Number of keys per peer. Each value has `valueBytes` bytes. */
const keysPerPeer = 10
const valueBytes = 100

/** Measures how long it takes a new peer to receive all keys, and the other peers to discover it. */
export const join: Scenario = {
  ...choices.join,
  chartTitle: 'Peers that know a new peer, by time since it started',
  chartScale: 'logarithmic',
  run(settings, progress, onCue) {
    const peers = settings.peers ?? 100
    const loss = settings.loss ?? 0.01
    const joins = settings.times ?? 10
    const latencyMs = settings.latencyMs ?? ([0.5, 1.5] as const)
    const cluster = new Cluster({ peers, seed: settings.seed, conditions: { loss, latencyMs }, onCue })
    let isConverged = cluster.startAndJoinAll(progress)
    for (const peer of cluster.peers) {
      for (let key = 0; key < keysPerPeer; key++) peer.set(`key ${key}`, new Uint8Array(valueBytes).fill(key))
    }
    cluster.world.run(warmUpMs)
    const knownByAllMs: number[] = []
    const knowsAllMs: number[] = []
    const discoveredMs: number[] = []
    for (let i = 0; i < joins; i++) {
      const others = cluster.peers.length
      const joiner = cluster.addPeer()
      const startMs = cluster.nowMs
      let introduced = 0
      let values = 0
      let knownMs = 0
      let knowsMs = 0
      cluster.onNotice = (observer, notice) => {
        const elapsedMs = cluster.nowMs - startMs
        if (notice.kind === 'peer:start' && notice.peer === joiner.name) {
          discoveredMs.push(elapsedMs)
          if (++introduced === others) knownMs = elapsedMs
        }
        // Only the original peers have keys.
        if (notice.kind === 'set' && observer === joiner && ++values === peers * keysPerPeer) knowsMs = elapsedMs
      }
      cluster.announceAction({ kind: 'join', joiner, keys: peers * keysPerPeer })
      cluster.start(joiner)
      const isComplete = cluster.world.runUntil(
        () => knownMs > 0 && knowsMs > 0 && cluster.isMembershipComplete(),
        joinTimeoutMs,
        1,
      )
      isConverged &&= isComplete
      knownByAllMs.push(knownMs)
      knowsAllMs.push(knowsMs)
      cluster.world.run(joinIntervalMs)
      progress(`join ${i + 1} of ${joins}`)
    }
    discoveredMs.sort((a, b) => a - b)
    return cluster.outcome(
      {
        peers,
        loss,
        joins,
        knowsAllP50Ms: rounded(quantile(knowsAllMs, 0.5)),
        knowsAllMaxMs: rounded(quantile(knowsAllMs, 1)),
        knownByAllP50Ms: rounded(quantile(knownByAllMs, 0.5)),
        knownByAllMaxMs: rounded(quantile(knownByAllMs, 1)),
      },
      isConverged,
      cumulativeCurve(discoveredMs, discoveredMs.length),
    )
  },
}
