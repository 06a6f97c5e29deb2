import type { BarePeer } from '../peers/bare-peer.js'
import { DetectionCheck } from '../checks/detection.js'
import type { ObservedPeer } from '../checks/checker.js'
import { Cluster } from './cluster.js'
import { cumulativeCurve, quantile, rounded } from './statistics.js'
import { choices } from './choices.js'
import type { Scenario } from './scenario.js'

const warmUpMs = 10_000

/** Time limit for all peers to detect a crash. */
const detectionTimeoutMs = 30_000

/**
 * The mean delay before a crashed peer restarts, once all peers have detected the crash. The run also waits this long
 * after the restart.
 */
const restartDelayMs = 3_000

/** Mean interval between a peer's stalls. Each stall lasts up to `maxStallMs`. */
const stallIntervalMs = 10_000
const maxStallMs = 1_000

/**
 * Measures how long it takes all surviving peers to detect an unresponsive host, and how often they declare a running
 * peer dead. The survivors' own stalls are excluded from the times, except in `detectWithStallsMaxMs`.
 */
export const crash: Scenario = {
  ...choices.crash,
  chartTitle: 'Peers that have detected a crash, by time since the crash',
  chartScale: 'logarithmic',
  run(settings, progress, onCue) {
    const peers = settings.peers ?? 100
    const loss = settings.loss ?? 0.05
    const crashes = settings.times ?? 10
    const pausing = settings.pausing ?? 0.05
    const latencyMs = settings.latencyMs ?? ([0.5, 1.5] as const)
    const cluster = new Cluster({
      peers,
      seed: settings.seed,
      conditions: { loss, latencyMs },
      watchesAll: true,
      onCue,
    })
    const stalledMs = ({ index }: ObservedPeer): number => cluster.peers[index]?.machine.stalledMs ?? 0
    const detection = cluster.world.checker.add((context) => new DetectionCheck(context, detectionTimeoutMs, stalledMs))
    const isAssembled = cluster.startAndJoinAll(progress)
    cluster.world.run(warmUpMs)
    const falseBefore = { verdicts: detection.falseDeathReports, deaths: detection.falseDeaths }
    const startMs = cluster.nowMs
    for (const peer of cluster.peers.slice(0, Math.round(peers * pausing))) scheduleRandomStalls(cluster, peer)
    const detectMs: number[] = []
    let isConverged = isAssembled
    for (let i = 0; i < crashes; i++) {
      const victim = cluster.peers[cluster.random.below(peers)] as BarePeer
      detection.recordCrash(victim, cluster.world.up())
      cluster.announceAction({ kind: 'crash', victim })
      victim.crash()
      const death = detection.crashes.at(-1)
      const isNoticed = cluster.world.runUntil(() => death?.waiting.size === 0, detectionTimeoutMs + 2_000)
      isConverged &&= isNoticed
      detectMs.push(Math.max(0, ...(death?.detectionTimesMs ?? [])))
      cluster.world.run(restartDelayMs * (0.5 + cluster.random.unit()))
      cluster.start(victim)
      cluster.world.run(restartDelayMs)
      progress(`crash ${i + 1} of ${crashes}: detected by all after ${Math.round(detectMs.at(-1) ?? 0)} ms`)
    }
    const untilMs = startMs + (settings.seconds ?? 0) * 1_000
    while (cluster.nowMs < untilMs) {
      cluster.world.run(Math.min(10_000, untilMs - cluster.nowMs))
      progress(`${Math.round((cluster.nowMs - startMs) / 1_000)} of ${settings.seconds} s`)
    }
    const all = detection.crashes.flatMap((death) => death.detectionTimesMs).sort((a, b) => a - b)
    const detectP50Ms = rounded(quantile(detectMs, 0.5))
    return cluster.outcome(
      {
        peers,
        loss,
        crashes,
        detectP50Ms,
        detectMaxMs: rounded(detectMs.at(-1) ?? 0),
        detectWithStallsMaxMs: rounded(
          Math.max(0, ...detection.crashes.map((death) => death.lastDetectionWithStallsMs)),
        ),
        falseDeaths: detection.falseDeaths - falseBefore.deaths,
        falseVerdicts: detection.falseDeathReports - falseBefore.verdicts,
        peerHours: rounded(((cluster.nowMs - startMs) / 3_600_000) * peers),
      },
      isConverged,
      cumulativeCurve(all, crashes * (peers - 1)),
    )
  },
}

function scheduleRandomStalls(cluster: Cluster, peer: BarePeer): void {
  cluster.world.time.after(cluster.random.unit() * 2 * stallIntervalMs * 1_000, {
    run: () => {
      peer.machine.pause(cluster.random.unit() * maxStallMs)
      scheduleRandomStalls(cluster, peer)
    },
  })
}
