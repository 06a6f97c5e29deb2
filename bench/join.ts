/**
 * Measures how long a joining peer takes to receive 100,000 keys of 100 bytes, with and without a listener for each.
 * The Redis client reads them with one HGETALL. Each round uses new processes, because JIT compilation is part of the
 * real cost.
 *
 * ```
 * node --import tsx bench/join.ts [--rivals] [silent listening]
 * ```
 */
import type { KeysCommands } from './children/keys.js'
import { endAll, spawnChildren, type Child } from './lib/child.js'
import { withoutSetup, runInterleaved } from './lib/interleave.js'
import { freePorts } from './lib/peers.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { startRedis } from './lib/servers.js'
import { sleep, type Elapsed } from './lib/time.js'

const args = readArguments(['silent', 'listening'])
const rounds = args.repetitions ?? 9
const count = args.quick ? 10_000 : 100_000
const joinTimeoutMs = 30_000

type Process = Child<KeysCommands>

async function withPair(measure: (owner: Process, joiner: Process) => Promise<Elapsed>): Promise<Elapsed> {
  const pair = (await spawnChildren<KeysCommands>(2, 'keys')) as [Process, Process]
  return measure(...pair).finally(() => endAll(pair))
}

const measurePeerSync = (kind: 'ours' | 'original', listening: boolean): Promise<Elapsed> =>
  withPair(async (owner, joiner) => {
    const [ownerPort = 0, port = 0] = await freePorts(2)
    await owner.call('own', kind, ownerPort, count)
    return Promise.race([
      joiner.call('join', kind, port, `127.0.0.1:${ownerPort}`, count, listening),
      sleep(joinTimeoutMs).then(() => Promise.reject(new Error(`not within ${joinTimeoutMs / 1_000} s`))),
    ])
  })

const measureRedisRead = (): Promise<Elapsed> =>
  withPair(async (owner, joiner) => {
    const server = await startRedis()
    await owner.call('ownRedis', server.port, count)
    return joiner.call('joinRedis', server.port, count).finally(() => server.end())
  })

const results: MetricResult[] = []
for (const part of ['silent', 'listening']) {
  if (!args.runsPart(part)) continue
  const listening = part === 'listening'
  const columns = await runInterleaved<keyof Elapsed>(
    args,
    {
      ours: withoutSetup(() => measurePeerSync('ours', listening)),
      redis: withoutSetup(measureRedisRead),
      // The original library (telepathine 0.3.3) has no `joined()`, so only a listener can show that the keys have
      // arrived.
      ...(listening && { original: withoutSetup(() => measurePeerSync('original', listening)) }),
    },
    { rounds },
  )
  const how = listening ? 'with a listener' : 'without a listener'
  results.push(
    {
      id: part,
      name: `start until ${count.toLocaleString('en')} keys are known, ${how}`,
      unit: 'ms',
      ...columns('ms'),
    },
    { name: `CPU of the newcomer, ${how}`, unit: 'ms', ...columns('cpuMs') },
  )
}

report('join', results, args)
process.exit()
