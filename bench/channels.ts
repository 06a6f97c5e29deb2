/**
 * Measures the throughput of 100-byte messages between agents on two channels of a channel server, using three
 * processes, and checks for lost or reordered messages. Also measures how quickly agents reconnect once a killed server
 * has been restarted.
 *
 * ```
 * node --import tsx bench/channels.ts [--quick] [--json] [--repetitions 5]
 * ```
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ChannelsCommands } from './children/channels.js'
import { endAll, spawnChildren, type Child } from './lib/child.js'
import { readArguments, report, log, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { until } from './lib/time.js'

const args = readArguments()
const repetitions = args.repetitions ?? 5
const count = args.quick ? 50_000 : 400_000
const dir = mkdtempSync(join(tmpdir(), 'bench-'))

type Process = Child<ChannelsCommands>

/**
 * Messages per second, server CPU time per message in microseconds, and the total number of lost or reordered messages.
 */
interface ThroughputResult {
  rates: number[]
  serverCpuUs: number[]
  errors: number
}

async function measureThroughput(
  server: Process,
  listener: Process,
  publish: () => Promise<{ startedAt: number }>,
): Promise<ThroughputResult> {
  const result: ThroughputResult = { rates: [], serverCpuUs: [], errors: 0 }
  for (let i = 0; i < repetitions; i++) {
    await listener.call('clear')
    const { cpuMs } = await server.call('received')
    const { startedAt } = await publish()
    await until('all arrives', async () => (await listener.call('received')).count >= count, 60_000)
    const { last, outOfOrder, count: received } = await listener.call('received')
    result.rates.push((count / (last - startedAt)) * 1_000)
    result.serverCpuUs.push((((await server.call('received')).cpuMs - cpuMs) / count) * 1_000)
    result.errors += outOfOrder + received - count
  }
  return result
}

async function ours(): Promise<ThroughputResult & { reconnectMs: number[] }> {
  const children: Process[] = await spawnChildren(3, 'channels')
  const [server, publisher, listener] = children as [Process, Process, Process]
  await server.call('serve', dir)
  await Promise.all([publisher.call('join', dir, 'A'), listener.call('join', dir, 'B')])
  const result = {
    ...(await measureThroughput(server, listener, () => publisher.call('say', count))),
    reconnectMs: [] as number[],
  }
  log(`ours: ${result.rates.map((each) => each.toFixed(0)).join(' ')}, ${result.errors} faults`)
  for (let i = 0, last = server; i < repetitions; i++) {
    const [next] = await spawnChildren<ChannelsCommands>(1, 'channels')
    const back = Promise.all([publisher, listener].map((agent) => agent.call('reconnected')))
    last.signal('SIGKILL')
    await last.end()
    const up = await next!.call('serve', dir)
    result.reconnectMs.push(Math.max(...(await back)) - up)
    children.push(next!)
    last = next!
  }
  await endAll(children)
  return result
}

const measured = await ours()
rmSync(dir, { recursive: true, force: true })
const results: MetricResult[] = [
  {
    name: 'agent to agent, from channel to channel',
    unit: '/s',
    better: 'more',
    ours: summarize(measured.rates),
    note: `${count} messages of 100 bytes a time`,
  },
  {
    name: 'lost or out of order',
    unit: 'count',
    ours: summarize([measured.errors]),
  },
  {
    name: 'CPU of the server per message',
    unit: 'µs',
    ours: summarize(measured.serverCpuUs),
  },
  {
    name: 'agents are back when a killed server is up again',
    unit: 'ms',
    ours: summarize(measured.reconnectMs),
  },
]

report('channels', results, args)
process.exit()
