/**
 * Measures traffic, CPU time and memory of 32 idle peers in their own processes, with default options: for 15 s, after
 * a wait of 40 s. The system counts the bytes, on a loopback interface in its own network namespace.
 *
 *     node --import tsx bench/idle.ts [--rivals] [--quick] [--json] [--only side …]
 */
import { readFileSync } from 'node:fs'
import { Cluster } from './lib/cluster.js'
import { ownNetwork } from './lib/network.js'
import { plainCluster } from './lib/plain-cluster.js'
import { readArguments, report, log, type Figure, type Side } from './lib/report.js'
import { sample } from './lib/sample.js'
import { now, sleep } from './lib/time.js'
import { failureCluster, failureClusters } from './lib/failure-clusters.js'
import { usageOf } from './lib/usage.js'

const args = readArguments()
const isAlone = await ownNetwork()
const count = args.quick ? 8 : 32
/** V8 shrinks its heap in the first half minute of a process. That takes as much CPU time as all else, but once. */
const settleMs = args.quick ? 3_000 : 40_000
const windowMs = args.quick ? 5_000 : 15_000
/** With heartbeats at this interval, ours notices silence about as late as serf. */
const patientMs = 1_500

/**
 * Per process: kB/s, percent of a core, and private memory in MB. The cost of a server is divided among the processes.
 */
interface Cost {
  wire: number[]
  cpu: number[]
  memory: number[]
}

/** Running processes. */
interface Running {
  readonly pids: readonly number[]
  end(): Promise<void>
}

async function measure(side: string, running: Running, settles = settleMs): Promise<Cost> {
  await sleep(settles)
  const begun = now()
  const before = running.pids.map(usageOf)
  const bytesBefore = loopbackBytes()
  await sleep(windowMs)
  const seconds = (now() - begun) / 1_000
  const bytes = loopbackBytes() - bytesBefore
  const after = running.pids.map(usageOf)
  await running.end()
  const cpu = after.map(({ cpuMs }, i) => (cpuMs - (before[i]?.cpuMs ?? NaN)) / (seconds * 10))
  const memory = after.map(({ privateBytes }) => privateBytes / 1e6)
  // processes after the first `count` are servers
  const share = (values: number[]): number[] => {
    const servers = values.slice(count).reduce((sum, value) => sum + value, 0)
    return values.slice(0, count).map((value) => value + servers / count)
  }
  log(`${side}: ${(bytes / 1_000 / seconds / count).toFixed(2)} kB/s each`)
  return { wire: [bytes / 1_000 / seconds / count], cpu: share(cpu), memory: share(memory) }
}

/** Measures this library, also at its sockets. */
async function measureOurs(): Promise<{ cost: Cost; payload: number[]; datagrams: number[] }> {
  const cluster = await Cluster.start('ours', count)
  await sleep(settleMs)
  const usage = () => cluster.all((child) => child.call('usage'))
  const before = await usage()
  const pids = cluster.members.map(({ child }) => child.pid)
  let after: typeof before = []
  const cost = await measure(
    'ours',
    {
      pids,
      end: async () => {
        after = await usage()
      },
    },
    0,
  )
  await cluster.end()
  const perSecond = (of: (one: (typeof before)[number]) => number): number[] =>
    after.map((end, i) => {
      const begin = before[i] ?? end
      return ((of(end) - of(begin)) / (end.time - begin.time)) * 1_000
    })
  return {
    cost,
    payload: perSecond(({ datagramBytes, streamBytes }) => (datagramBytes + streamBytes) / 1_000),
    datagrams: perSecond(({ datagrams }) => datagrams),
  }
}

/** Measures what rarer heartbeats save, and how much later silence is noticed. */
async function measurePatient(): Promise<Figure[]> {
  const options = { heartbeatIntervalMS: patientMs, gossipIntervalMS: patientMs }
  const cluster = failureCluster(await Cluster.start('ours', count, options))
  const { cpu } = await measure('ours, patient', { pids: cluster.pids, end: async () => {} })
  const times: number[] = []
  for (let i = 0; i < 3; i++) {
    const begun = now()
    const noticed = await cluster.lose(1, 'SIGSTOP', 30_000)
    if (noticed === undefined) throw new Error('silence was not noticed within 30 s')
    times.push(noticed - begun)
  }
  await cluster.end()
  return [
    {
      name: `the same with heartbeats every ${patientMs / 1_000} s`,
      unit: '% of a core',
      ours: sample(cpu),
      note: `\`heartbeatIntervalMS\` and \`gossipIntervalMS\` are ${patientMs}`,
    },
    { name: 'with these, SIGSTOP until the last has peer:stop', unit: 'ms', ours: sample(times) },
  ]
}

/** Bytes sent over loopback so far, with IP, UDP and TCP headers; NaN: the system has no such counter. */
function loopbackBytes(): number {
  try {
    const line =
      readFileSync('/proc/net/dev', 'utf8')
        .split('\n')
        .find((text) => text.trim().startsWith('lo:')) ?? ''
    return Number(line.trim().split(/\s+/)[9])
  } catch {
    return NaN
  }
}

const floor = args.wants('floor') ? await measure('floor', await plainCluster(count, count)) : undefined
const ours = args.wants('ours') ? await measureOurs() : undefined
const patient = args.wants('ours') ? await measurePatient() : []
const costs = new Map<Side, Cost>()
for (const side of ['original', 'moleculerTcp', 'moleculerNats', 'serf'] as const) {
  if (args.wants(side)) costs.set(side, await measure(side, await failureClusters[side](count)))
}

const figure = (name: string, unit: string, of: keyof Cost, rest: Partial<Figure> = {}): Figure => ({
  name,
  unit,
  ours: ours && sample(ours.cost[of]),
  rivals: Object.fromEntries([...costs].map(([side, cost]) => [side, sample(cost[of])])),
  ...rest,
})

report(
  'idle',
  [
    figure(`on the wire, for each of ${count} idle peers`, 'kB/s', 'wire', {
      ...(isAlone && !args.quick ? { target: { atMost: 0.4 } } : {}),
      note:
        'all bytes over loopback with headers and acknowledgements, by the number of peers' +
        (isAlone ? '' : '; an upper bound, as the whole machine is counted'),
    }),
    figure('CPU of each', '% of a core', 'cpu', {
      target: { atMost: 0.15 },
      floor: floor && sample(floor.cpu),
      note:
        'spread is over the peers; moleculer NATS: with a share in what the server takes; floor: Node.js with the ' +
        'same sockets, which sends and receives four heartbeats a second without reading them',
      reason:
        'the default notices silence within 2.5 s, and each heartbeat for that wakes processes. The next two rows ' +
        'trade that speed for CPU time. See *death* for how long the rivals take',
    }),
    ...patient,
    figure('private memory of each process', 'MB', 'memory', {
      target: { atMost: 14 },
      floor: floor && sample(floor.memory),
      note: 'without the pages that processes share',
      reason: 'serf is a native program, and the floor shows what Node.js takes without the library',
    }),
    {
      name: 'sent by each, as its sockets say',
      unit: 'kB/s',
      target: { atMost: 2 },
      ours: ours && sample(ours.payload),
      note: 'payload of UDP and TCP',
    },
    { name: 'datagrams sent by each', unit: '/s', ours: ours && sample(ours.datagrams) },
  ],
  args,
)
process.exit()
