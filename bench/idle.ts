/**
 * Measures the traffic, CPU time and memory of 32 idle peers, each in its own process with default options. It waits 40
 * seconds (20 for Serf) and then measures for 15 seconds. Bytes are read from the loopback counters, in a private
 * network namespace if possible, so the systems have to run one after another.
 *
 * The `together` scenario measures only CPU time, with this library, Serf and Moleculer running at the same time, so
 * that they share the same conditions. The `aged` scenario does the same with this library and Serf, after they have
 * been idle for `--minutes`. The `patient` scenario measures how much CPU time a longer heartbeat interval saves, and
 * how much it delays failure detection.
 *
 * ```
 * node --import tsx bench/idle.ts [--rivals] [defaults together patient]
 * node --import tsx bench/idle.ts --rivals aged --minutes 20
 * ```
 */
import { ProcessCluster } from './lib/cluster.js'
import { toFailureCluster, failureClusters } from './lib/failure-clusters.js'
import { withoutSetup, runInterleaved, type Contender, type RoundResults } from './lib/interleave.js'
import { interfaceBytes } from './lib/interface-bytes.js'
import { enterNetworkNamespace } from './lib/network.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { now, sleep } from './lib/time.js'
import { readProcessUsage } from './lib/usage.js'

const args = readArguments(['defaults', 'together', 'patient', 'aged'])
const hasOwnNetwork = await enterNetworkNamespace()
const count = args.quick ? 8 : 32
/**
 * How long to wait before measuring. V8 shrinks its heap in a process's first half minute, a one-time cost that takes
 * as much CPU time as everything else.
 */
const warmUpDelayMs = args.quick ? 3_000 : 40_000
const windowMs = args.quick ? 5_000 : 15_000
/** With this heartbeat interval, this library detects a frozen process about as slowly as Serf does. */
const slowHeartbeatIntervalMs = 1_500

/**
 * Per-process traffic in kB/s, CPU usage in percent of a core, and private memory in MB. If a system needs a server,
 * such as NATS, its cost is divided among the processes.
 */
type Metric = 'wire' | 'cpu' | 'memory'
type System = keyof typeof failureClusters

async function measure(pids: readonly number[], waitMs = warmUpDelayMs): Promise<Record<Metric, number[]>> {
  await sleep(waitMs)
  const startedAt = now()
  const before = pids.map(readProcessUsage)
  const bytesBefore = interfaceBytes('lo')
  await sleep(windowMs)
  const seconds = (now() - startedAt) / 1_000
  const bytes = interfaceBytes('lo') - bytesBefore
  const after = pids.map(readProcessUsage)
  const cpu = after.map(({ cpuMs }, i) => (cpuMs - (before[i]?.cpuMs ?? NaN)) / (seconds * 10))
  const memory = after.map(({ privateBytes }) => privateBytes / 1e6)
  // The first `count` processes are cluster members, and any others are servers, such as NATS. Divide the servers' cost
  // among the members.
  const share = (values: number[]): number[] => {
    const servers = values.slice(count).reduce((sum, value) => sum + value, 0)
    return values.slice(0, count).map((value) => value + servers / count)
  }
  return { wire: [bytes / 1_000 / seconds / count], cpu: share(cpu), memory: share(memory) }
}

async function measureSystem(system: System): Promise<RoundResults<Metric>> {
  const cluster = await failureClusters[system](count)
  // Serf doesn't use V8, so it only needs time to finish gossiping about the joins.
  return measure(cluster.pids, system === 'serf' ? warmUpDelayMs / 2 : warmUpDelayMs).finally(() => cluster.end())
}

async function measureSlowHeartbeats(): Promise<MetricResult[]> {
  const options = { heartbeatIntervalMS: slowHeartbeatIntervalMs, gossipIntervalMS: slowHeartbeatIntervalMs }
  const cluster = toFailureCluster(await ProcessCluster.start('ours', count, options))
  const { cpu } = await measure(cluster.pids)
  const times: number[] = []
  for (let i = 0; i < 3; i++) times.push(await cluster.injectFailure(1, 'SIGSTOP'))
  await cluster.end()
  return [
    {
      name: `CPU of each, with both intervals at ${slowHeartbeatIntervalMs} ms`,
      unit: '% of a core',
      ours: summarize(cpu),
    },
    { name: 'with these, SIGSTOP until the last has peer:stop', unit: 'ms', ours: summarize(times) },
  ]
}

/** Starts a cluster of each system, waits for `waitMs`, and then measures all of them in the same windows. */
async function measureCpuTogether(compared: readonly System[], waitMs: number): Promise<Omit<MetricResult, 'name'>> {
  const pidsBySystem = new Map<System, readonly number[]>()
  const windows: Map<System, RoundResults<Metric>>[] = []

  async function measureWindow(delayMs: number): Promise<Map<System, RoundResults<Metric>>> {
    const all = [...pidsBySystem].map(async ([system, pids]) => [system, await measure(pids, delayMs)] as const)
    return new Map(await Promise.all(all))
  }

  const start = (system: System) => async (): Promise<Contender<Metric>> => {
    const cluster = await failureClusters[system](count)
    pidsBySystem.set(system, cluster.pids)
    return {
      // The first system to reach a round measures it for all of them.
      measure: async (round) => (windows[round] ??= await measureWindow(round === 0 ? waitMs : 0)).get(system) ?? {},
      processes: [cluster],
    }
  }
  const starters = Object.fromEntries(compared.map((system) => [system, start(system)]))
  const columns = await runInterleaved<'cpu'>(args, starters, { rounds: args.quick ? 1 : 4 })
  return { unit: '% of a core', ...columns('cpu') }
}

const results: MetricResult[] = []
if (args.runsPart('defaults')) {
  const systems = Object.keys(failureClusters) as System[]
  const starters = systems.map((system) => [system, withoutSetup(() => measureSystem(system))] as const)
  const columns = await runInterleaved<Metric>(args, Object.fromEntries(starters), { rounds: 1 })
  results.push(
    {
      name: `on the wire, for each of ${count} idle peers`,
      unit: 'kB/s',
      ...columns('wire'),
      note:
        'with headers and acknowledgements' +
        (hasOwnNetwork ? '' : '; an upper bound, as the whole machine is counted'),
    },
    { name: 'CPU of each', unit: '% of a core', ...columns('cpu') },
    { name: 'private memory of each process', unit: 'MB', ...columns('memory') },
  )
}
if (args.runsPart('together')) {
  const figures = await measureCpuTogether(['ours', 'serf', 'moleculerTcp'], warmUpDelayMs)
  results.push({ id: 'together', name: 'CPU of each, measured at the same time', ...figures })
}
if (args.runsPart('patient') && args.includesSystem('ours')) results.push(...(await measureSlowHeartbeats()))
if (args.runsPart('aged') && args.minutes !== undefined) {
  const name = `CPU of each, after ${args.minutes} minutes`
  results.push({ name, ...(await measureCpuTogether(['ours', 'serf'], args.minutes * 60_000)) })
}
report('idle', results, args)
process.exit()
