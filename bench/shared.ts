/**
 * Measures how long a shared map entry takes to propagate from one of 60 processes to all the others. For comparison,
 * the same processes write to a Redis hash and publish a notification. The `join` and `cost` scenarios compare map
 * entries with per-peer keys in terms of initial sync time, memory and traffic.
 *
 * ```
 * node --import tsx bench/shared.ts [--rivals] [spread join cost]
 * ```
 */
import type { SharedCommands, SharingMethod } from './children/shared.js'
import { endAll, spawnChild, spawnChildren, type Child } from './lib/child.js'
import { runInterleaved, type Contender } from './lib/interleave.js'
import { freePorts } from './lib/peers.js'
import { readArguments, report, type MetricResult } from './lib/report.js'
import { summarize } from './lib/sample.js'
import { startRedis } from './lib/servers.js'
import { sleep, until, type Elapsed } from './lib/time.js'

const args = readArguments(['spread', 'join', 'cost'])
const size = args.quick ? 6 : 60
/** Each round's result is the median of this many writes. */
const writesPerRound = 6

async function startPeers(children: readonly Child<SharedCommands>[]): Promise<void> {
  const ports = await freePorts(children.length)
  const seeds = [`127.0.0.1:${ports[0]}`]
  // Start the peers one at a time, because 60 concurrent joins can starve each other on a small, busy machine.
  for (const [i, child] of children.entries()) await child.call('start', ports[i] as number, seeds)
  await until(
    'all peers know each other',
    async () => {
      const known = await Promise.all(children.map((child) => child.call('known')))
      return Math.min(...known) === ports.length - 1
    },
    60_000,
    1_000,
  )
}

/** Measures how much memory and traffic 5,000 values add across 20 processes. */
async function measureCost(method: 'set' | 'map', writers: number): Promise<{ memory: number; traffic: number }> {
  const values = 5_000
  const children = await spawnChildren<SharedCommands>(20, 'shared', { execArgv: ['--expose-gc'] })
  const total = async () =>
    (await Promise.all(children.map((child) => child.call('cost')))).reduce((a, b) => ({
      memory: a.memory + b.memory,
      traffic: a.traffic + b.traffic,
    }))
  // The first call starts counting traffic.
  await total()
  await startPeers(children)
  await sleep(3_000)
  const before = await total()
  const share = values / writers
  await Promise.all(children.slice(0, writers).map((child, i) => child.call('fill', method, i * share, share)))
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

async function compareCosts(writers: number): Promise<MetricResult[]> {
  const ratios = { memory: [] as number[], traffic: [] as number[] }
  const costs = ['memory', 'traffic'] as const
  for (let round = 0; round < (args.quick ? 1 : 3); round++) {
    const [keys, entries] = [await measureCost('set', writers), await measureCost('map', writers)]
    for (const cost of costs) ratios[cost].push(entries[cost] / keys[cost])
  }
  return costs.map((cost) => ({
    name: `${cost} of 5,000 entries relative to keys, ${writers} of 20 processes writing`,
    unit: 'times',
    ours: summarize(ratios[cost]),
    ...(cost === 'traffic' && { note: 'peers that lag get a part twice, so single rounds differ widely' }),
  }))
}

/**
 * Measures the initial sync time of 100,000 per-peer keys and of 100,000 map entries, in alternating order. `ratios`
 * compares the two times for each repetition.
 */
async function measureInitialSyncs(
  fullRounds: number,
  listens: boolean,
  prefix = '',
): Promise<Record<'set' | 'map', Elapsed[]> & { ratios: number[] }> {
  const count = 100_000
  const durations = { set: [] as Elapsed[], map: [] as Elapsed[] }
  for (let round = 0; round < (args.quick ? 1 : fullRounds); round++) {
    for (const method of round % 2 === 0 ? (['set', 'map'] as const) : (['map', 'set'] as const)) {
      const [ownerPort = 0, port = 0] = await freePorts(2)
      const owner = await spawnChild<SharedCommands>('shared')
      await owner.call('own', method, ownerPort, count, prefix)
      const joiner = await spawnChild<SharedCommands>('shared')
      durations[method].push(await joiner.call('join', method, port, `127.0.0.1:${ownerPort}`, count, listens))
      await endAll([owner, joiner])
    }
  }
  return { ...durations, ratios: durations.map.map(({ ms }, round) => ms / (durations.set[round]?.ms ?? NaN)) }
}

async function measurePropagationMs(
  children: readonly Child<SharedCommands>[],
  method: SharingMethod,
  n: number,
): Promise<number> {
  const value = `${method} ${n} `.padEnd(100, '.')
  await Promise.all(children.map((child) => child.call('listenFor', value)))
  await sleep(20 + Math.random() * 100)
  const startedAt = await (children[n % size] as Child<SharedCommands>).call('write', method, value)
  await sleep(100)
  // A Redis client also receives its own message.
  const wanted = method === 'redis' ? size : size - 1
  let last = 0
  await until(
    `value ${n} arrives`,
    async () => {
      const received = await Promise.all(children.map((child) => child.call('received')))
      last = Math.max(...received.map((each) => each.last))
      return received.reduce((sum, { count }) => sum + count, 0) === wanted
    },
    20_000,
    50,
  )
  return last - startedAt
}

async function comparePropagation(): Promise<MetricResult> {
  const children = await spawnChildren<SharedCommands>(size, 'shared')
  await startPeers(children)
  const measureBy = (method: SharingMethod) => async (round: number) => {
    const times: number[] = []
    for (let n = round * writesPerRound; times.length < writesPerRound; n++)
      times.push(await measurePropagationMs(children, method, n))
    return { ms: summarize(times)?.median ?? NaN }
  }
  const redis = async (): Promise<Contender<'ms'>> => {
    const server = await startRedis()
    await Promise.all(children.map((child) => child.call('connect', server.port)))
    // Stop the clients first, or they would report that the server is gone.
    return { measure: measureBy('redis'), processes: [{ end: () => endAll(children).then(() => server.end()) }] }
  }
  const ours = async (): Promise<Contender<'ms'>> => ({ measure: measureBy('map') })
  const columns = await runInterleaved(args, { ours, redis }, { rounds: args.repetitions ?? 11, warmUps: 2 })
  await endAll(children)
  return { id: 'spread', name: `an entry until the last of ${size} processes knows`, unit: 'ms', ...columns('ms') }
}

async function compareInitialSyncs(): Promise<MetricResult[]> {
  const joined = await measureInitialSyncs(21, false)
  const cyrillic = await measureInitialSyncs(11, false, 'ключ ')
  const heard = await measureInitialSyncs(11, true)
  return [
    { name: 'start until 100,000 entries are known', unit: 'ms', ours: summarize(joined.map.map(({ ms }) => ms)) },
    { name: 'CPU of the newcomer', unit: 'ms', ours: summarize(joined.map.map(({ cpuMs }) => cpuMs)) },
    { name: 'time to join with entries, relative to keys', unit: 'times', ours: summarize(joined.ratios) },
    { name: 'the same with keys that are not ASCII', unit: 'times', ours: summarize(cyrillic.ratios) },
    { name: 'the same with a listener that hears each', unit: 'times', ours: summarize(heard.ratios) },
  ]
}

const results: MetricResult[] = []
if (args.runsPart('spread')) results.push(await comparePropagation())
if (args.runsPart('join')) results.push(...(await compareInitialSyncs()))
if (args.runsPart('cost')) results.push(...(await compareCosts(1)), ...(await compareCosts(20)))
report('shared', results, args)
process.exit()
