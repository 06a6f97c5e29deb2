/**
 * Compares shared maps with those of release 1.1.0, in turns: how fast an entry spreads, how long a newcomer needs, and
 * how much memory entries take. Both run as packages.
 *
 *     node --import tsx bench/entries.ts [--quick] [--json] [--repetitions 100]
 */
import type { SharedCommands } from './children/shared.js'
import { endAll, spawnChildren, type Child } from './lib/child.js'
import { freePorts } from './lib/peers.js'
import { entryOf, presentFolder, releaseFolder } from './lib/release.js'
import { readArguments, report, type Figure } from './lib/report.js'
import { sample } from './lib/sample.js'
import { sleep, until } from './lib/time.js'

type Children = Child<SharedCommands>[]

const args = readArguments()
const packages = [presentFolder(), releaseFolder('1.1.0')].map((folder) => entryOf(folder, '.'))

async function spawn(count: number, side: number): Promise<Children> {
  const children = await spawnChildren<SharedCommands>(count, 'shared', { execArgv: ['--expose-gc'] })
  await Promise.all(children.map((child) => child.call('use', packages[side] as string)))
  return children
}

async function cluster(count: number, side: number): Promise<Children> {
  const [children, ports] = [await spawn(count, side), await freePorts(count)]
  await Promise.all(children.map((child, i) => child.call('start', ports[i] as number, [`127.0.0.1:${ports[0]}`])))
  await until(
    'all peers know each other',
    async () => (await Promise.all(children.map((child) => child.call('known')))).every((known) => known === count - 1),
    60_000,
    200,
  )
  await sleep(3_000)
  return children
}

/** Measures both sides in turns, and returns this release, 1.1.0, and their ratio in each round. */
async function compare(
  name: string,
  unit: string,
  rounds: number,
  measure: (side: number, round: number) => Promise<number>,
): Promise<Figure[]> {
  const taken: [number[], number[]] = [[], []]
  for (let round = 0; round < (args.quick ? 1 : rounds); round++) {
    for (const side of round % 2 === 0 ? ([0, 1] as const) : ([1, 0] as const))
      taken[side].push(await measure(side, round))
  }
  const ratios = taken[0].map((ours, round) => ours / (taken[1][round] ?? NaN))
  return [
    { name, unit, ours: sample(taken[0]) },
    { name: 'the same in 1.1.0', unit, ours: sample(taken[1]) },
    { name: 'this release by 1.1.0', unit: 'times', target: { atMost: 1 }, ours: sample(ratios) },
  ]
}

async function spread(children: Children, round: number): Promise<number> {
  const value = `value ${round}`
  await Promise.all(children.map((child) => child.call('listenFor', value)))
  await sleep(20 + Math.random() * 50)
  const begun = await (children[round % children.length] as Child<SharedCommands>).call('write', 'map', value)
  let last = 0
  await sleep(50)
  await until(
    `${value} arrives`,
    async () => {
      const received = await Promise.all(children.map((child) => child.call('received')))
      last = Math.max(...received.map((each) => each.last))
      return received.reduce((sum, { count }) => sum + count, 0) === children.length - 1
    },
    20_000,
    20,
  )
  return last - begun
}

async function joining(side: number, listens: boolean): Promise<number> {
  const [[owner, newcomer], [ownerPort = 0, port = 0]] = [await spawn(2, side), await freePorts(2)]
  await owner?.call('own', 'map', ownerPort, 100_000, '')
  const taken = await newcomer?.call('join', 'map', port, `127.0.0.1:${ownerPort}`, 100_000, listens)
  await endAll([owner, newcomer] as Children)
  return taken?.ms ?? NaN
}

async function memory(side: number): Promise<number> {
  const [size, share] = [4, 10_000]
  const children = await cluster(size, side)
  const total = async (): Promise<number> =>
    (await Promise.all(children.map((child) => child.call('cost')))).reduce((sum, each) => sum + each.memory, 0)
  const before = await total()
  await Promise.all(children.map((child, i) => child.call('fill', 'map', i * share, share)))
  await until(
    'all have the entries',
    async () => (await Promise.all(children.map((child) => child.call('held')))).every((held) => held === size * share),
    60_000,
    500,
  )
  await sleep(3_000)
  const bytes = ((await total()) - before) / (size * size * share)
  await endAll(children)
  return bytes
}

const clusters = [await cluster(16, 0), await cluster(16, 1)]
const spreads = await compare(
  'an entry until the last of 16 processes knows',
  'ms',
  args.repetitions ?? 200,
  (side, round) => spread(clusters[side] as Children, round),
)
await endAll(clusters.flat())
report(
  'entries',
  [
    ...spreads,
    ...(await compare('start until 100,000 entries are known', 'ms', 15, (side) => joining(side, false))),
    ...(await compare('the same with a listener that hears each', 'ms', 9, (side) => joining(side, true))),
    ...(await compare('memory of an entry on each peer, 3 s after the last write', 'bytes', 3, memory)),
  ],
  args,
)
process.exit()
