/**
 * Measures how long a value takes from one of 60 processes to the last one: as a key, in a shared map, and in a hash
 * of Redis with a message for all. Then, how much work 100,000 keys and as many entries are for a newcomer,
 * and how entries compare with keys in memory and traffic.
 *
 *     node --import tsx bench/shared.ts [--rivals] [--quick] [--json] [--repetitions 120] [--only side …]
 */
import type { SharedCommands, Way } from './children/shared.js'
import { endAll, spawnChild, spawnChildren, type Child } from './lib/child.js'
import { freePorts } from './lib/peers.js'
import { readArguments, report, type Figure } from './lib/report.js'
import { sample } from './lib/sample.js'
import { startRedis } from './lib/servers.js'
import { sleep, until, type Elapsed } from './lib/time.js'

const args = readArguments()
const size = 60
const rounds = args.repetitions ?? (args.quick ? 5 : 120)

async function startPeers(children: readonly Child<SharedCommands>[]): Promise<void> {
  const ports = await freePorts(children.length)
  const seeds = ports.slice(0, 3).map((port) => `127.0.0.1:${port}`)
  await Promise.all(children.map((child, i) => child.call('start', ports[i] as number, seeds)))
  await until(
    'all peers know each other',
    async () => {
      const known = await Promise.all(children.map((child) => child.call('known')))
      return Math.min(...known) === ports.length - 1
    },
    60_000,
    200,
  )
}

/** Measures by how much 5,000 values raise the memory and the traffic of 20 processes. */
async function measureCost(way: 'set' | 'map', writers: number): Promise<{ memory: number; traffic: number }> {
  const values = 5_000
  const children = await spawnChildren<SharedCommands>(20, 'shared', { execArgv: ['--expose-gc'] })
  const total = async () =>
    (await Promise.all(children.map((child) => child.call('cost')))).reduce((a, b) => ({
      memory: a.memory + b.memory,
      traffic: a.traffic + b.traffic,
    }))
  // begins to count the traffic
  await total()
  await startPeers(children)
  await sleep(3_000)
  const before = await total()
  const share = values / writers
  await Promise.all(children.slice(0, writers).map((child, i) => child.call('fill', way, i * share, share)))
  await sleep(3_000)
  await until(
    'all have the values',
    async () => (await Promise.all(children.map((child) => child.call('held')))).every((held) => held === values),
    60_000,
    500,
  )
  const after = await total()
  await endAll(children)
  return { memory: after.memory - before.memory, traffic: after.traffic - before.traffic }
}

async function compareCosts(writers: number): Promise<Figure[]> {
  const ratios = { memory: [] as number[], traffic: [] as number[] }
  const costs = ['memory', 'traffic'] as const
  for (let round = 0; round < (args.quick ? 1 : 3); round++) {
    const [keys, entries] = [await measureCost('set', writers), await measureCost('map', writers)]
    for (const cost of costs) ratios[cost].push(entries[cost] / keys[cost])
  }
  return costs.map((cost) => ({
    name: `${cost} of 5,000 entries relative to keys, ${writers} of 20 processes writing`,
    unit: 'times',
    target: { atMost: 1.5 },
    ours: sample(ratios[cost]),
    ...(cost === 'traffic' && { note: 'peers that lag get a part twice, so single rounds differ widely' }),
  }))
}

/** Measures how long newcomers need for 100,000 keys and entries in turn. `ratios` compares the times of each round. */
async function measureJoins(
  fullRounds: number,
  listens: boolean,
  prefix = '',
): Promise<Record<'set' | 'map', Elapsed[]> & { ratios: number[] }> {
  const count = 100_000
  const taken = { set: [] as Elapsed[], map: [] as Elapsed[] }
  for (let round = 0; round < (args.quick ? 1 : fullRounds); round++) {
    for (const way of round % 2 === 0 ? (['set', 'map'] as const) : (['map', 'set'] as const)) {
      const [ownerPort = 0, port = 0] = await freePorts(2)
      const owner = await spawnChild<SharedCommands>('shared')
      await owner.call('own', way, ownerPort, count, prefix)
      const newcomer = await spawnChild<SharedCommands>('shared')
      taken[way].push(await newcomer.call('join', way, port, `127.0.0.1:${ownerPort}`, count, listens))
      await endAll([owner, newcomer])
    }
  }
  return { ...taken, ratios: taken.map.map(({ ms }, round) => ms / (taken.set[round]?.ms ?? NaN)) }
}

const children: Child<SharedCommands>[] = await spawnChildren(size, 'shared')
await startPeers(children)
const redis = args.wants('redis') ? await startRedis() : undefined
if (redis !== undefined) await Promise.all(children.map((child) => child.call('connect', redis.port)))
await sleep(3_000)

const ways: Way[] = redis === undefined ? ['set', 'map'] : ['set', 'map', 'redis']
const times: Record<Way, number[]> = { set: [], map: [], redis: [] }
for (let round = 0; round < rounds; round++) {
  // in turn, so that neither always follows the other
  for (const way of round % 2 === 0 ? ways : ways.toReversed()) {
    const value = `${way} ${round}`
    await Promise.all(children.map((child) => child.call('listenFor', value)))
    await sleep(20 + Math.random() * 100)
    const begun = await (children[round % size] as Child<SharedCommands>).call('write', way, value)
    await sleep(100)
    // a client of Redis hears its own message too
    const wanted = way === 'redis' ? size : size - 1
    let last = 0
    await until(
      `${value} arrives`,
      async () => {
        const received = await Promise.all(children.map((child) => child.call('received')))
        last = Math.max(...received.map((each) => each.last))
        return received.reduce((sum, { count }) => sum + count, 0) === wanted
      },
      20_000,
      50,
    )
    times[way].push(last - begun)
  }
}
await endAll(children)
await redis?.end()

const joined = await measureJoins(21, false)
const cyrillic = await measureJoins(11, false, 'ключ ')
const heard = await measureJoins(11, true)
report(
  'shared',
  [
    { name: `a key until the last of ${size} processes knows`, unit: 'ms', ours: sample(times.set), rivals: {} },
    {
      name: `an entry of a shared map until the last of ${size} processes knows`,
      unit: 'ms',
      ours: sample(times.map),
      rivals: times.redis.length > 0 ? { redis: sample(times.redis) } : {},
      note: 'Redis: HSET and PUBLISH with the value; each client has a subscription',
      reason:
        'each peer stores and merges the entry, and can read it without a request. A client of Redis keeps nothing',
    },
    {
      name: 'latency of a map entry, relative to a key',
      unit: 'times',
      ours: sample(times.map.map((ms, round) => ms / (times.set[round] ?? NaN))),
    },
    ...(
      [
        ['set', 'keys'],
        ['map', 'entries of a shared map'],
      ] as const
    ).flatMap(([way, what]) => [
      { name: `start until 100,000 ${what} are known`, unit: 'ms', ours: sample(joined[way].map(({ ms }) => ms)) },
      { name: `CPU of a newcomer to 100,000 ${what}`, unit: 'ms', ours: sample(joined[way].map(({ cpuMs }) => cpuMs)) },
    ]),
    {
      name: 'time to join with map entries, relative to keys',
      unit: 'times',
      target: { atMost: 1 },
      ours: sample(joined.ratios),
      note: 'no listeners, no certificates',
    },
    { name: 'the same with keys that are not ASCII', unit: 'times', ours: sample(cyrillic.ratios) },
    {
      name: 'the same with a listener that hears each',
      unit: 'times',
      ours: sample(heard.ratios),
      note: 'an entry is stored and reported like a key, and is also compared with the writes of all other peers',
    },
    ...(await compareCosts(1)),
    ...(await compareCosts(20)),
  ],
  args,
)
process.exit()
