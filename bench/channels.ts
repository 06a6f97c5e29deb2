/**
 * Measures the throughput of messages of 100 bytes between agents on two channels of a channel server, in three
 * processes. No message may be lost or out of order. Also measures how fast agents reconnect after their server is
 * killed.
 *
 *     node --import tsx bench/channels.ts [--quick] [--json] [--repetitions 5]
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ChannelsCommands } from './children/channels.js'
import { endAll, spawnChildren, type Child } from './lib/child.js'
import { readArguments, report, log, type Figure } from './lib/report.js'
import { sample } from './lib/sample.js'
import { until } from './lib/time.js'

const args = readArguments()
const repetitions = args.repetitions ?? 5
const count = args.quick ? 50_000 : 400_000
const folder = mkdtempSync(join(tmpdir(), 'bench-'))

type Process = Child<ChannelsCommands>

/** Messages per second, microseconds of server CPU per message, and the total number of faults. */
interface Rates {
  rates: number[]
  passing: number[]
  faults: number
}

async function rate(middle: Process, listener: Process, say: () => Promise<{ begun: number }>): Promise<Rates> {
  const result: Rates = { rates: [], passing: [], faults: 0 }
  for (let i = 0; i < repetitions; i++) {
    await listener.call('clear')
    const { cpuMs } = await middle.call('received')
    const { begun } = await say()
    await until('all arrives', async () => (await listener.call('received')).count >= count, 60_000)
    const { last, outOfOrder, count: received } = await listener.call('received')
    result.rates.push((count / (last - begun)) * 1_000)
    result.passing.push((((await middle.call('received')).cpuMs - cpuMs) / count) * 1_000)
    result.faults += outOfOrder + received - count
  }
  return result
}

async function ours(): Promise<Rates & { backMs: number[] }> {
  const children: Process[] = await spawnChildren(3, 'channels')
  const [server, speaker, listener] = children as [Process, Process, Process]
  await server.call('serve', folder)
  await Promise.all([speaker.call('join', folder, 'A'), listener.call('join', folder, 'B')])
  const result = { ...(await rate(server, listener, () => speaker.call('say', count))), backMs: [] as number[] }
  log(`ours: ${result.rates.map((each) => each.toFixed(0)).join(' ')}, ${result.faults} faults`)
  for (let i = 0, last = server; i < repetitions; i++) {
    const [next] = await spawnChildren<ChannelsCommands>(1, 'channels')
    const back = Promise.all([speaker, listener].map((agent) => agent.call('reconnected')))
    last.signal('SIGKILL')
    await last.end()
    const up = await next!.call('serve', folder)
    result.backMs.push(Math.max(...(await back)) - up)
    children.push(next!)
    last = next!
  }
  await endAll(children)
  return result
}

const measured = await ours()
rmSync(folder, { recursive: true, force: true })
const figures: Figure[] = [
  {
    name: 'agent to agent, from channel to channel',
    unit: '/s',
    better: 'more',
    ours: sample(measured.rates),
    note: `${count} messages of 100 bytes a time`,
  },
  {
    name: 'lost or out of order',
    unit: 'count',
    ours: sample([measured.faults]),
  },
  {
    name: 'CPU of the server per message',
    unit: 'µs',
    ours: sample(measured.passing),
  },
  {
    name: 'agents are back when a killed server is up again',
    unit: 'ms',
    ours: sample(measured.backMs),
  },
]

report('channels', figures, args)
process.exit()
