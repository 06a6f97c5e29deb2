import t from 'tap'
import type { EntityRow } from '../../../lib/http/live/protocol.js'
import { LiveTables, type LiveTablesDeps } from '../../../lib/http/live/tables.js'
import type { Telepathine } from '../../../lib/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { Simulation } from '../../../simulation/index.js'
import { Cluster, counter, keysOf } from '../../entities/fixtures/cluster.js'
import { resultOf } from './fixtures/steps.js'
import { long } from '../../fixtures/long.js'

/** Returns the `entities` table of a peer's live feed. */
function entitiesAt(peer: Telepathine): readonly EntityRow[] {
  const deps = {
    port: getPeerPort(peer),
    members: { all: () => [] },
    queue: { rows: [] },
    membershipUpdates: { rows: [] },
  }
  const tables = new LiveTables(deps as unknown as LiveTablesDeps)
  resultOf(tables.update())
  return tables.all.entities ?? []
}

function rowsOf({ members }: Pick<Cluster<unknown>, 'members'>): EntityRow[] {
  return members.map(({ peer, entities }) => {
    return { key: `${peer.name} counter`, type: 'counter', peer: peer.name, ...entities.stats }
  })
}

long("every peer lists each host's entity counts, until that host stops", async (t) => {
  const cluster = await Cluster.of(counter)
  await cluster.until(Promise.all(keysOf(30).map((key) => cluster.at(0).get(key).add())))
  await cluster.listen(0, 'key 1')
  const slow = [1, 2, 3].map(() => cluster.at(1).get('key 2').add(9_000))
  await cluster.sim.run(7_000)
  const rows = rowsOf(cluster)
  const sum = (field: 'open' | 'waiting' | 'listeners') => rows.reduce((total, row) => total + row[field]!, 0)
  t.strictSame([sum('open'), sum('waiting'), sum('listeners')], [30, 2, 1])
  for (const { peer } of cluster.members) t.strictSame(entitiesAt(peer), rows)
  await cluster.until(Promise.all(slow))

  const late = cluster.sim.add()
  const work = new Dispatcher(late)
  await cluster.sim.run(7_000)
  t.strictSame(entitiesAt(late), rowsOf(cluster), 'also a peer that joins later, and hosts none')
  await cluster.until(cluster.members.pop()!.entities.stop())
  await cluster.sim.run(7_000)
  t.strictSame(entitiesAt(late), rowsOf(cluster))
  await cluster.until(work.stop())
})

t.test('a host publishes no updates while its entities and their listeners are idle', async (t) => {
  const cluster = await Cluster.of((place) => counter(place, 40_000), { peers: 2 })
  const versions = () =>
    cluster.members.map(({ peer }) => getPeerPort(peer).state.getPeerDetails(peer.name)?.maxVersion)
  await cluster.until(Promise.all(keysOf(10).map((key) => cluster.at(0).get(key).add())))
  for (const key of keysOf(10)) await cluster.listen(0, key)
  await cluster.sim.run(12_000)
  const before = versions()
  await cluster.sim.run(20_000)
  t.strictSame(versions(), before)
  await cluster.sim.run(15_000)
  const open = entitiesAt(cluster.members[0]!.peer).map((row) => row.open)
  t.strictSame(open, [0, 0], 'their closing is reported')
})

t.test("a peer's key count drops when its keys expire", async (t) => {
  const sim = new Simulation({ peers: 1 })
  await sim.run(1_000)
  const [peer] = sim.peers as [Telepathine]
  const port = getPeerPort(peer)
  const members = { all: () => [{ name: peer.name, state: 'alive', incarnation: 1 }] }
  const tables = new LiveTables({
    port,
    members,
    queue: { rows: [] },
    membershipUpdates: { rows: [] },
  } as unknown as LiveTablesDeps)
  const count = (): unknown => {
    resultOf(tables.update())
    return tables.all.peers?.[0]?.keys
  }
  peer.set('x', 1, port.clock.wall() + 2_000)
  t.equal(count(), 1)
  await sim.run(3_000)
  t.equal(count(), 0)
})
