import { Cluster } from './cluster.js'
import { cumulativeCurve, quantile, rounded } from './statistics.js'
import { Flood, type FloodWriter } from './flood.js'
import { choices } from './choices.js'
import type { Scenario } from './scenario.js'

const warmUpMs = 5_000

/** Mean interval between a peer's updates, each of which has `valueBytes` bytes. */
const updateIntervalMs = 10
const valueBytes = 1_000

/** Each machine's uplink capacity, which is too low to carry all the updates. */
const sendBytesPerSecond = 2_000_000

/** How often staleness is sampled. */
const sampleIntervalMs = 100

/** Time limit for convergence after the last update. */
const convergenceTimeoutMs = 60_000

/**
 * All peers update keys faster than the network can carry them. `set` must apply backpressure, first by returning
 * `false` and then by throwing `ERR_OVERLOAD`. No peer may starve or be declared dead, and the cluster must converge
 * afterward. Three in four peers wait for `drain`, as the documentation recommends, and the rest ignore it.
 */
export const overload: Scenario = {
  ...choices.overload,
  chartTitle: "Copies of a peer's keys that lag by at most this time",
  chartScale: 'logarithmic',
  run(settings, progress) {
    const peers = settings.peers ?? 20
    const loss = settings.loss ?? 0.01
    const seconds = settings.seconds ?? 20
    const latencyMs = settings.latencyMs ?? ([0.5, 1.5] as const)
    const cluster = new Cluster({ peers, seed: settings.seed, conditions: { loss, latencyMs } })
    const isAssembled = cluster.startAndJoinAll(progress)
    cluster.world.run(warmUpMs)
    for (const { index } of cluster.peers) cluster.world.network.throttle(index, { sendBytesPerSecond })
    const floodMs = seconds * 1_000
    const untilMs = cluster.nowMs + floodMs
    const updates = settings.times ?? Infinity
    const flood = new Flood(cluster, { everyMs: updateIntervalMs, valueBytes, untilMs, updates })
    cluster.takeTraffic()
    const stale: number[][] = []
    while (cluster.nowMs < untilMs) {
      cluster.world.run(Math.min(sampleIntervalMs, untilMs - cluster.nowMs))
      stale.push(flood.staleness())
      const words =
        `${sum(flood, acceptedCount)} accepted, ${sum(flood, backpressureCount)} slowed, ` +
        `${sum(flood, rejectedCount)} rejected`
      progress(`${Math.round((floodMs - untilMs + cluster.nowMs) / 1_000)} of ${seconds} s: ${words}`)
    }
    const { news, repair } = cluster.takeTraffic()
    const known = flood.writers.map(
      ({ receivedCounts: of }) => of.reduce((total, count) => total + count, 0) / (peers - 1),
    )
    const cutOff = cluster.peers.filter((peer) => peer.isUp && peer.live().length < peers - 1).length
    if (cutOff > 0) cluster.world.checker.report('no collapse', [], 'all to be taken for alive', `not so at ${cutOff}`)
    const endedMs = cluster.nowMs
    const isConverged = cluster.runUntilConverged(convergenceTimeoutMs)
    const all = stale.flat().sort((a, b) => a - b)
    const late = stale.slice(-Math.ceil(stale.length / 4)).flat()
    const waitingWriters = flood.writers.filter(({ waitsForDrain }) => waitsForDrain)
    const maxStaleMs = all.at(-1) ?? 0
    return cluster.outcome(
      {
        peers,
        loss,
        seconds,
        accepted: sum(flood, acceptedCount),
        slowed: sum(flood, backpressureCount),
        refused: sum(flood, rejectedCount),
        spreadPerPeerPerSecond: rounded(known.reduce((total, count) => total + count, 0) / peers / seconds),
        staleP50Ms: rounded(quantile(all, 0.5)),
        staleP99Ms: rounded(quantile(all, 0.99)),
        staleMaxMs: rounded(maxStaleMs),
        staleLateP50Ms: rounded(quantile(late, 0.5)),
        staleP50Share: rounded(quantile(all, 0.5) / floodMs),
        staleMaxShare: rounded(maxStaleMs / floodMs),
        acceptedFairness: fairness(waitingWriters.map(acceptedCount)),
        spreadFairness: fairness(known),
        newsBytesPerPeerPerSecond: rounded(news.bytes / peers / seconds),
        repairBytesPerPeerPerSecond: rounded(repair.bytes / peers / seconds),
        movedPerNewByte: rounded(flood.trafficOverhead),
        cutOff,
        convergedMs: rounded(cluster.nowMs - endedMs),
      },
      isAssembled && isConverged,
      cumulativeCurve(all, all.length),
    )
  },
}

const acceptedCount = ({ setAtMs }: FloodWriter): number => setAtMs.length
const backpressureCount = ({ slowed }: FloodWriter): number => slowed
const rejectedCount = ({ rejected }: FloodWriter): number => rejected

function sum(flood: Flood, of: (writer: FloodWriter) => number): number {
  return flood.writers.reduce((total, writer) => total + of(writer), 0)
}

/** Returns the ratio of the lowest value to the highest, which is 1 if all are equal. */
function fairness(values: readonly number[]): number {
  const max = Math.max(...values)
  return max === 0 ? 1 : rounded(Math.min(...values) / max)
}
