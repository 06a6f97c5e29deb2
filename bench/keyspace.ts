/**
 * Measures how fast a peer sets a million 100-byte keys, how much memory they use, and the memory of a peer that knows
 * 31 others.
 *
 * ```
 * node --import tsx bench/keyspace.ts [--rivals] [keys peers]
 * ```
 */
import type { KeysCommands } from './children/keys.js'
import type { PeerMemoryCommands } from './children/peer-memory.js'
import { spawnChild } from './lib/child.js'
import { withoutSetup, runInterleaved, type RoundResults } from './lib/interleave.js'
import { freePorts } from './lib/peers.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { startRedis } from './lib/servers.js'

const args = readArguments(['keys', 'peers'])
const rounds = args.repetitions ?? 3
const count = args.quick ? 100_000 : 1_000_000
const peersPerProcess = 32
const execArgv = ['--expose-gc', '--max-old-space-size=4096']

async function fill(kind: 'ours' | 'original' | 'redis'): Promise<RoundResults<'rate' | 'bytes' | 'resident'>> {
  const child = await spawnChild<KeysCommands>('keys', { execArgv })
  const inRedis = async () => {
    const server = await startRedis()
    return child.call('fillRedis', server.port, server.pid, count).finally(() => server.end())
  }
  const [port = 0] = await freePorts(1)
  const filling = kind === 'redis' ? inRedis() : child.call('fill', kind, port, count)
  const { elapsedMs, bytes, residentBytes } = await filling.finally(() => child.end())
  return { rate: (count / elapsedMs) * 1_000, bytes: bytes / count, resident: residentBytes / count }
}

/** Measures the memory per peer, in kilobytes, for a cluster that runs in one process. */
async function measurePeerMemory(
  kind: 'ours' | 'original' | 'moleculerTcp',
): Promise<RoundResults<'together' | 'alone'>> {
  const child = await spawnChild<PeerMemoryCommands>('peer-memory', { execArgv })
  // Discard the first cluster, because it loads and compiles the code that all peers in a process share.
  await child.call('gather', kind, await freePorts(peersPerProcess))
  const together = (await child.call('gather', kind, await freePorts(peersPerProcess))) / 1_000
  const alone = kind === 'ours' ? [(await child.call('alone', await freePorts(peersPerProcess))) / 1_000] : []
  await child.end()
  return { together, alone }
}

const results: MetricResult[] = []
if (args.runsPart('keys')) {
  const columns = await runInterleaved(
    args,
    {
      ours: withoutSetup(() => fill('ours')),
      original: withoutSetup(() => fill('original')),
      redis: withoutSetup(() => fill('redis')),
    },
    { rounds },
  )
  results.push(
    { name: 'set of an own key', unit: '1/s', better: 'more', ...columns('rate'), note: 'Redis: over its socket' },
    {
      name: 'memory per key',
      unit: 'bytes',
      ...columns('bytes'),
      note: 'heap and external memory after a garbage collection; Redis: its own `used_memory`',
    },
    { id: 'keys', name: 'resident memory per key', unit: 'bytes', ...columns('resident') },
  )
}
if (args.runsPart('peers')) {
  const columns = await runInterleaved(
    args,
    {
      ours: withoutSetup(() => measurePeerMemory('ours')),
      original: withoutSetup(() => measurePeerMemory('original')),
      moleculerTcp: withoutSetup(() => measurePeerMemory('moleculerTcp')),
    },
    { rounds },
  )
  results.push(
    { name: `memory of each of ${peersPerProcess} peers in one process`, unit: 'kB', ...columns('together') },
    { name: 'memory of a peer that is alone', unit: 'kB', ...columns('alone') },
  )
}
report('keyspace', results, args)
process.exit()
