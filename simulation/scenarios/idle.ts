import { TrafficLimitsCheck } from '../checks/limits.js'
import { Cluster, membershipChartTitle } from './cluster.js'
import { rounded } from './statistics.js'
import { choices } from './choices.js'
import type { Scenario } from './scenario.js'
import { totalTraffic } from '../world/traffic.js'

/** The delay before measuring, which lets the traffic from joining die down. */
const warmUpMs = 15_000

/** An idle peer's traffic budget by class, which is independent of cluster size. */
const bytesPerSecond = { news: 500, repair: 2_000, liveness: 3_500 }

/** Measures traffic and CPU time of an idle cluster. */
export const idle: Scenario = {
  ...choices.idle,
  chartTitle: membershipChartTitle,
  run(settings, progress) {
    const peers = settings.peers ?? 100
    const loss = settings.loss ?? 0
    const seconds = settings.seconds ?? 30
    const latencyMs = settings.latencyMs ?? ([0.5, 1.5] as const)
    const cluster = new Cluster({ peers, seed: settings.seed, conditions: { loss, latencyMs } })
    const isAssembled = cluster.startAndJoinAll(progress)
    const assembledMs = cluster.nowMs
    cluster.world.run(warmUpMs)
    cluster.world.checker.add((context) => new TrafficLimitsCheck(context, { bytesPerSecond }))
    cluster.takeTraffic()
    const steps = cluster.world.time.steps
    const startedAt = process.hrtime.bigint()
    const cpuBefore = process.cpuUsage()
    for (let second = 0; second < seconds; second++) {
      cluster.world.run(1_000)
      progress(`${second + 1} of ${seconds} s`)
    }
    const wallSeconds = Number(process.hrtime.bigint() - startedAt) / 1e9
    const cpu = process.cpuUsage(cpuBefore)
    const sent = cluster.takeTraffic()
    const perPeerPerSecond = (count: number): number => rounded(count / peers / seconds)
    const { news, repair, liveness } = sent
    return cluster.outcome(
      {
        peers,
        loss,
        assembledMs: rounded(assembledMs),
        bytesPerPeerPerSecond: perPeerPerSecond(totalTraffic(sent).bytes),
        messagesPerPeerPerSecond: perPeerPerSecond(totalTraffic(sent).messages),
        newsBytes: perPeerPerSecond(news.bytes),
        repairBytes: perPeerPerSecond(repair.bytes),
        livenessBytes: perPeerPerSecond(liveness.bytes),
        stepsPerVirtualSecond: rounded((cluster.world.time.steps - steps) / seconds),
        wallVirtualSecondsPerSecond: rounded(seconds / wallSeconds),
        wallVirtualSecondsPerCpuSecond: rounded((seconds * 1e6) / (cpu.user + cpu.system)),
      },
      isAssembled && cluster.isMembershipComplete(),
    )
  },
}
