/**
 * The number of cluster startups per size and kind of seed. To override it, run `node --import tsx <this file> 200`.
 */
import t from 'tap'
import { shuffle } from '../../lib/common/pure/random.js'
import { Service } from './fixtures/service.js'

const starts = Number(process.argv[2] ?? 3)
const twoLooksMs = 10_000
const timeout = starts * 30_000

/** Runs until all peers see each other, and returns whether that took at most two seed lookup intervals. */
async function unites(service: Service): Promise<boolean> {
  for (let ms = 0; ms < twoLooksMs; ms += 100) {
    await service.run(100)
    if (service.sizes.every((size) => size === service.peers.length)) return true
  }
  return false
}

/**
 * Starts a cluster and returns whether it converges. The random seed selects the scenario: in half of the runs, all
 * peers start concurrently; in a quarter, they start one by one while the seed list grows; and in a quarter, they start
 * in a partition.
 */
async function start(size: number, kind: string, seed: number): Promise<boolean> {
  const service = new Service(0, seed)
  const { network, random } = service.world
  const listed: number[] = []
  service.add(kind === 'name' ? 'peers:9000' : () => listed.map((i) => service.peers[i]!.name), size)
  const order = shuffle(random, [...service.peers.keys()])
  const cut = 1 + random.below(size - 1)
  if (seed % 4 === 3) network.partition(order.slice(0, cut), order.slice(cut))
  for (const index of order) {
    service.start(index)
    if (seed % 4 === 2) await service.run(random.below(Math.ceil(3_000 / size)))
    listed.push(index)
    service.list(...listed)
  }
  if (seed % 4 === 3) {
    await service.run(random.below(8_000))
    network.heal()
  }
  return unites(service)
}

t.setTimeout(8 * timeout)

for (const kind of ['name', 'function']) {
  for (const size of [4, 8, 16, 32]) {
    t.test(`${size} peers that share a seed ${kind} converge within two lookup intervals`, { timeout }, async (t) => {
      const splits: number[] = []
      for (let seed = 1; seed <= starts; seed++) if (!(await start(size, kind, seed))) splits.push(seed)
      t.strictSame(splits, [], `no split in ${starts} starts`)
    })
  }
}
