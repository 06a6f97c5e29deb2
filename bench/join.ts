/**
 * Measures how long a new peer takes to receive 100,000 keys of 100 bytes, compared with a plain TCP connection.
 *
 *     node --import tsx bench/join.ts [--rivals] [--quick] [--json] [--repetitions 5] [--only side …]
 */
import type { FloorKeysCommands } from './children/floor-keys.js'
import type { KeysCommands } from './children/keys.js'
import { spawnChild } from './lib/child.js'
import { freePorts } from './lib/peers.js'
import { readArguments, report, log } from './lib/report.js'
import { sample, type Sample } from './lib/sample.js'
import { startRedis } from './lib/servers.js'
import { sleep, type Elapsed } from './lib/time.js'

const args = readArguments()
const repetitions = args.repetitions ?? 11
const count = 100_000
/** Time limit for the original. */
const originalMsMax = args.quick ? 10_000 : 30_000

/** Always starts new processes, here and in {@link join}, because compilation is part of the time to join. */
async function floorJoin(): Promise<Elapsed> {
  const owner = await spawnChild<FloorKeysCommands>('floor-keys')
  const port = await owner.call('own', count)
  const newcomer = await spawnChild<FloorKeysCommands>('floor-keys')
  const taken = await newcomer.call('join', port, count)
  await newcomer.end()
  await owner.end()
  return taken
}

/** Measures one join; undefined: not within `msMax`. */
async function join(kind: 'ours' | 'original', listening: boolean, msMax = Infinity): Promise<Elapsed | undefined> {
  const [ownerPort = 0, port = 0] = await freePorts(2)
  const owner = await spawnChild<KeysCommands>('keys')
  await owner.call('own', kind, ownerPort, count)
  const newcomer = await spawnChild<KeysCommands>('keys')
  await newcomer.call('load', kind)
  const done = newcomer.call('join', kind, port, `127.0.0.1:${ownerPort}`, count, listening)
  const taken = await (msMax === Infinity ? done : Promise.race([done, nothingAfter(msMax)]))
  done.catch(() => {}) // rejects if the process is ended early
  await newcomer.end()
  await owner.end()
  return taken
}

const nothingAfter = (ms: number): Promise<undefined> => sleep(ms).then(() => undefined)

/** Measures how long a process takes to read all keys from Redis once, without later updates. */
async function redisJoin(): Promise<Elapsed> {
  const server = await startRedis()
  const owner = await spawnChild<KeysCommands>('keys')
  await owner.call('ownRedis', server.port, count)
  const newcomer = await spawnChild<KeysCommands>('keys')
  const taken = await newcomer.call('joinRedis', server.port, count)
  for (const each of [newcomer, owner, server]) await each.end()
  return taken
}

const floor: Elapsed[] = []
const redis: Elapsed[] = []
const original: Elapsed[] = []
const silent: Elapsed[] = []
const listening: Elapsed[] = []
for (let i = 0; i < repetitions; i++) {
  if (args.wants('floor')) floor.push(await floorJoin())
  if (args.wants('ours')) push(silent, await join('ours', false))
  if (args.wants('ours')) push(listening, await join('ours', true))
  if (args.wants('redis')) redis.push(await redisJoin())
  const [raw, joined, received, read] = [floor, silent, listening, redis].map((all) => all.at(-1)?.ms.toFixed(0))
  log(`raw ${raw} ms, joined ${joined} ms, with a handler ${received} ms, Redis ${read} ms`)
}
/** Only once, because the original is slow. */
if (args.wants('original')) push(original, await join('original', false, originalMsMax))
const time = (all: Elapsed[]): Sample | undefined => sample(all.map(({ ms }) => ms))
const cpu = (all: Elapsed[]): Sample | undefined => sample(all.map(({ cpuMs }) => cpuMs))
/** Ratio to the floor of the same repetition, which was measured just before. */
const ratio = (all: Elapsed[]): Sample | undefined =>
  sample(all.flatMap(({ ms }, i) => (floor[i] === undefined ? [] : [ms / floor[i].ms])))

const reason =
  'a peer stores each key by name and in version order, to pass it on; the floor only by name. ' +
  '[PROFILES.md](PROFILES.md) has the shares'

report(
  'join',
  [
    {
      name: 'start until 100,000 keys of 100 bytes are known',
      unit: 'ms',
      target: { atMost: 300 },
      ours: time(silent),
      floor: time(floor),
      rivals: { redis: time(redis), original: time(original) },
      ...(args.wants('original') && original.length === 0
        ? { gaveUp: { original: `not within ${originalMsMax / 1_000} s` } }
        : {}),
      note:
        'Redis: one HGETALL of a hash, with connecting; it gets no later changes. Floor: the same values ' +
        'over one connection into a Map, in lists of 500 that the owner has packed in advance with msgpackr',
      reason,
    },
    { name: 'by the floor', unit: 'times', target: { atMost: 1.5 }, ours: ratio(silent), reason },
    {
      name: 'CPU of the newcomer',
      unit: 'ms',
      target: { atMost: 330 },
      ours: cpu(silent),
      floor: cpu(floor),
      rivals: { redis: cpu(redis) },
      reason,
    },
    {
      name: 'with a handler for every set',
      unit: 'ms',
      ours: time(listening),
      floor: time(floor),
      note: 'every value decoded and handed over, as on the floor',
    },
    { name: 'with the handler, by the floor', unit: 'times', target: { atMost: 2.5 }, ours: ratio(listening), reason },
    { name: 'with the handler, CPU of the newcomer', unit: 'ms', ours: cpu(listening), floor: cpu(floor) },
  ],
  args,
)
process.exit()

function push(all: Elapsed[], taken: Elapsed | undefined): void {
  if (taken !== undefined) all.push(taken)
}
