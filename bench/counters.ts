/**
 * Measures the memory per counter on a peer that receives the shares of many counters from other processes. The `one`
 * scenario has a single writer and is compared with Redis. The `writers` scenario also measures additional writers and
 * deletion.
 *
 * ```
 * node --import tsx bench/counters.ts [--rivals] [one writers]
 * ```
 */
import type { CountersCommands } from './children/counters.js'
import { endAll, spawnChild } from './lib/child.js'
import { withoutSetup, runInterleaved, type RoundResults } from './lib/interleave.js'
import { readArguments, report } from './lib/report.js'
import { startRedis } from './lib/servers.js'
import { sleep } from './lib/time.js'

const args = readArguments(['one', 'writers'])
/**
 * The number of counters. The first writer has a fixed cost of about 1.5 MB, so when only the `one` scenario runs, it
 * uses more counters to amortize that.
 */
const count = args.quick ? 2_000 : args.runsPart('writers') ? 20_000 : 100_000
/** The number of additional writers. Tables grow by doubling, so the cost of one has to be averaged over several. */
const extraWriterCount = args.quick ? 2 : 20
/** How long to wait for the peers' logs to drop their copies of the latest writes. */
const logCleanupDelayMs = 5_000

/** Starts a process that adds 1 to each counter and then leaves the cluster. */
async function runTemporaryWriter(seed: string): Promise<void> {
  const writer = await spawnChild<CountersCommands>('counters')
  await writer.call('start', [seed])
  await writer.call('add', count)
  await writer.call('stop')
  await writer.end()
}

type BytesPerCounter = RoundResults<'copied' | 'opened' | 'writer' | 'written' | 'deleted'>

async function measure(): Promise<BytesPerCounter> {
  const holder = await spawnChild<CountersCommands>('counters', { execArgv: ['--expose-gc'] })
  const seed = await holder.call('start', [])
  const before = await holder.call('usedBytes')
  const bytesPerCounter = async (): Promise<number> => {
    await sleep(logCleanupDelayMs)
    return ((await holder.call('usedBytes')) - before) / count
  }
  const read = async (expected: number): Promise<void> => {
    const average = (await holder.call('read', count)) / count
    if (average !== expected) throw new Error(`each counter must read ${expected}, got an average of ${average}`)
  }

  await runTemporaryWriter(seed)
  const copied = await bytesPerCounter()
  await read(1)
  if (!args.runsPart('writers')) return holder.end().then(() => ({ copied }))
  const opened = await bytesPerCounter()
  for (let i = 0; i < extraWriterCount; i++) await runTemporaryWriter(seed)
  await read(1 + extraWriterCount)
  const written = await bytesPerCounter()
  await holder.call('delete', count)
  await read(0)
  const deleted = await bytesPerCounter()
  await holder.end()
  return { copied, opened, writer: (written - opened) / extraWriterCount, written, deleted }
}

async function measureRedis(): Promise<BytesPerCounter> {
  const [server, client] = [await startRedis(), await spawnChild<CountersCommands>('counters')]
  const bytes = await client.call('addInRedis', server.port, count).finally(() => endAll([client, server]))
  return { copied: bytes / count }
}

const rounds = args.repetitions ?? (args.runsPart('writers') ? 1 : 3)
const columns = await runInterleaved(
  args,
  { ours: withoutSetup(measure), redis: withoutSetup(measureRedis) },
  { rounds },
)
report(
  'counters',
  [
    {
      id: 'one',
      name: 'a counter that the peer only copies',
      unit: 'bytes',
      ...columns('copied'),
      note: 'heap and external memory after a garbage collection; Redis: its own `used_memory`',
    },
    { name: 'a counter that the peer has read', unit: 'bytes', ...columns('opened') },
    { name: 'each further writer or restart', unit: 'bytes', ...columns('writer') },
    { name: `a counter with ${1 + extraWriterCount} writers`, unit: 'bytes', ...columns('written') },
    {
      name: 'the same counter after delete()',
      unit: 'bytes',
      ...columns('deleted'),
      note: 'peers keep the deletion of each share for 24 hours',
    },
  ],
  args,
)
process.exit()
