/**
 * Measures how fast a peer sets a million keys of 100 bytes, their memory, and the memory of a peer that knows 31
 * others.
 *
 *     node --import tsx bench/keyspace.ts [--rivals] [--quick] [--json] [--repetitions 3] [--only side …]
 */
import type { Filled, KeysCommands } from './children/keys.js'
import type { PeerMemoryCommands } from './children/peer-memory.js'
import { spawnChild } from './lib/child.js'
import { freePorts } from './lib/peers.js'
import { readArguments, report, log, type Figure } from './lib/report.js'
import { sample, type Sample } from './lib/sample.js'
import { startRedis } from './lib/servers.js'

const args = readArguments()
const repetitions = args.repetitions ?? 3
const count = args.quick ? 100_000 : 1_000_000
const peersTogether = 32
const execArgv = ['--expose-gc', '--max-old-space-size=4096']

async function fill(kind: 'ours' | 'original' | 'map' | 'redis'): Promise<Filled> {
  const child = await spawnChild<KeysCommands>('keys', { execArgv })
  const server = kind === 'redis' ? await startRedis() : undefined
  const [port = 0] = await freePorts(1)
  const filled =
    server === undefined
      ? await child.call('fill', kind as 'ours', port, count)
      : await child.call('fillRedis', server.port, server.pid, count)
  await child.end()
  await server?.end()
  const [thousands, bytes] = [count / filled.takenMs, filled.bytes / count].map(Math.round)
  log(`${kind}: ${thousands} thousand sets/s, ${bytes} bytes a key`)
  return filled
}

const alone: number[] = []

/** Returns the memory per peer of a cluster in one process. */
async function gather(kind: 'ours' | 'original' | 'moleculerTcp' | 'floor'): Promise<number> {
  const child = await spawnChild<PeerMemoryCommands>('peer-memory', { execArgv })
  // The first cluster loads and compiles the code, which all peers of a process share.
  const withCode = await child.call('gather', kind, await freePorts(peersTogether))
  const bytes = await child.call('gather', kind, await freePorts(peersTogether))
  if (kind === 'ours') alone.push(await child.call('alone', await freePorts(peersTogether)))
  await child.end()
  log(`${kind}: ${Math.round(bytes / 1_000)} kB a peer, with the code ${Math.round(withCode / 1_000)}`)
  return bytes
}

const filled = { ours: [] as Filled[], floor: [] as Filled[], original: [] as Filled[], redis: [] as Filled[] }
const peers = { ours: [] as number[], floor: [] as number[], original: [] as number[], moleculerTcp: [] as number[] }
for (let i = 0; i < repetitions; i++) {
  if (args.wants('floor')) filled.floor.push(await fill('map'))
  if (args.wants('ours')) filled.ours.push(await fill('ours'))
  if (args.wants('original')) filled.original.push(await fill('original'))
  if (args.wants('redis')) filled.redis.push(await fill('redis'))
  for (const kind of ['ours', 'floor', 'original', 'moleculerTcp'] as const) {
    // moleculer only once, because its nodes are slow to find each other
    if (args.wants(kind) && (kind !== 'moleculerTcp' || i === 0)) peers[kind].push(await gather(kind))
  }
}

const each = (of: (one: Filled) => number): Pick<Figure, 'ours' | 'floor' | 'rivals'> => {
  const taken = (all: Filled[]): Sample | undefined => sample(all.map(of))
  return {
    ours: taken(filled.ours),
    floor: taken(filled.floor),
    rivals: { original: taken(filled.original), redis: taken(filled.redis) },
  }
}

report(
  'keyspace',
  [
    {
      name: 'set of an own key',
      unit: '/s',
      better: 'more',
      target: { atLeast: 300_000 },
      ...each(({ takenMs }) => (count / takenMs) * 1_000),
      note:
        `${count} keys; making key and value is part of it; floor: a Map of values packed by msgpackr; Redis: from ` +
        'another process, over its socket',
    },
    {
      name: 'memory per key',
      unit: 'bytes',
      target: { atMost: 180 },
      ...each(({ bytes }) => bytes / count),
      note:
        'heap and external, with array buffers, after gc; Redis: its own `used_memory`; ours: value and stamp ' +
        '109, key 10, version and indexes the rest. These grow in steps, so other numbers of keys can take a ' +
        'tenth more',
    },
    {
      name: 'resident memory per key',
      unit: 'bytes',
      ...each(({ residentBytes }) => residentBytes / count),
      note: 'what the operating system sees, with what V8 and the allocator keep in reserve',
    },
    {
      name: `memory of each of ${peersTogether} peers that know each other`,
      unit: 'kB',
      target: { atMost: 60 },
      ours: sample(kilobytes(peers.ours)),
      floor: sample(kilobytes(peers.floor)),
      rivals: {
        original: sample(kilobytes(peers.original)),
        moleculerTcp: sample(kilobytes(peers.moleculerTcp)),
      },
      note:
        'all in one process, heap and external after gc; a second such cluster is counted, because the first ' +
        'loads the code; floor: the plain sockets',
      reason:
        'the next row is the part that does not grow with the cluster. ' +
        'By a heap snapshot, 15 kB are code that V8 compiles meanwhile. Another 15 are six open connections, by ' +
        'which a crash is noticed at once; 0.3.3 takes 10 s for that',
    },
    { name: 'memory of a peer that is alone', unit: 'kB', ours: sample(kilobytes(alone)) },
  ],
  args,
)
process.exit()

function kilobytes(bytes: readonly number[]): number[] {
  return bytes.map((each) => each / 1_000)
}
