import assert from 'node:assert/strict'
import t from 'tap'
import { type Counter, Telepathine } from '../../lib/index.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { HybridLogicalClock } from '../../lib/peer/hybrid-logical-clock.js'
import { encodeValue } from '../../lib/common/codec/values.js'
import { maxShares } from '../../lib/maps/counter-totals.js'
import { recordHeaderBytes, setFlags } from '../../lib/gossip/tables/record.js'
import { pick, seededRandom } from '../../lib/common/pure/random.js'
import { ExactSum } from '../../lib/maps/exact-sum.js'
import { SharedRegistry } from '../../lib/maps/shared.js'
import { collectGarbage } from '../fixtures/garbage.js'
import { World } from '../fixtures/world.js'
import { long } from '../fixtures/long.js'

t.test('a counter sums the increments of all peers, including departed ones', async (t) => {
  const world = new World(1)
  const [a, b, c] = (await world.cluster(3)) as [Telepathine, Telepathine, Telepathine]
  for (let i = 0; i < 10; i++) for (const peer of [a, b, c]) peer.counter('served').add()
  a.counter('served').add(-2.5)
  await world.run(50)
  t.strictSame(
    [a, b, c].map((peer) => peer.counter('served').value),
    [27.5, 27.5, 27.5],
  )
  await world.settle(a.stop())
  await world.run(10_000)
  const late = world.peer(0, [c.name]).start()
  await world.until(() => late.livePeers().length === 2)
  await world.settle(b.stop())
  await world.settle(c.stop())
  await world.run(10_000)
  t.equal(late.counter('served').value, 27.5)
  await world.settle(a.start().ready())
  a.addPeer(late.name)
  a.counter('served').add(1)
  await world.run(5_000)
  t.strictSame(
    [a, late].map((peer) => peer.counter('served').value),
    [28.5, 28.5],
    'it continues with its share',
  )
  t.throws(() => a.counter('served').add(NaN), { code: 'ERR_VALUE' })
  await world.stop()
})

long('at 100,000 shares, add() throws in a new process, but works in processes that have a share', async (t) => {
  const world = new World(1)
  const [a, b, c] = (await world.cluster(3)) as [Telepathine, Telepathine, Telepathine]
  a.counter('served').add()
  const record = Uint8Array.from(encodeValue(1, 64, recordHeaderBytes))
  new HybridLogicalClock(() => 1).write(record)
  setFlags(record, 0)
  for (let i = 1; i < maxShares; i++) getPeerPort(c).advertise(`Cserved\0${i}`, record)
  await world.until(() => [a, b].every((peer) => peer.counter('served').value === maxShares))
  t.throws(() => b.counter('served').add(), { code: 'ERR_TOO_LARGE' })
  a.counter('served').add()
  b.counter('other').add()
  await world.run(50)
  t.strictSame([b.counter('served').value, a.counter('other').value], [maxShares + 1, 1])
  await world.stop()
})

t.test('all peers read a bit-identical sum, and a change event fires for each change', async (t) => {
  const world = new World(1)
  const peers = await world.cluster(4)
  const heard: number[] = []
  peers[3]?.counter('sum').on('change', (value) => heard.push(value))
  for (const [i, amount] of [0.1, 0.2, 0.3, 1e-17].entries()) {
    peers[i]?.counter('sum').add(amount)
    await world.run(50)
  }
  t.strictSame(
    peers.map((peer) => peer.counter('sum').value),
    Array(4).fill(0.6),
  )
  t.strictSame(heard, [0.1, 0.30000000000000004, 0.6], 'the last amount changes nothing')
  await world.stop()
})

t.test('a counter never overflows to Infinity', async (t) => {
  const world = new World(1)
  const [a, b, c] = (await world.cluster(3)).map((peer) => peer.counter('sum')) as [Counter, Counter, Counter]
  a.add(1e308)
  t.throws(() => a.add(1e308), { code: 'ERR_VALUE', message: /keeps sum finite/ })
  b.add(1e308)
  await world.run(50)
  t.throws(() => c.add(1e300), { code: 'ERR_VALUE' })
  t.strictSame([a.value, c.value], [Number.MAX_VALUE, Number.MAX_VALUE], 'two additions did not know of each other')
  c.add(-1e308)
  t.equal(c.value, 1e308)
  await world.stop()
})

t.test('a deleted counter reads 0 everywhere, and counts up from 0 again', async (t) => {
  const world = new World(1)
  const [a, b] = (await world.cluster(2)).map((peer) => peer.counter('sum')) as [Counter, Counter]
  a.add(5)
  b.add(7)
  await world.run(50)
  t.strictSame([a.delete(), a.delete()], [true, false])
  await world.run(50)
  t.strictSame([a.value, b.value], [0, 0])
  b.add(1)
  await world.run(50)
  t.strictSame([a.value, b.value], [1, 1])
  await world.stop()
})

t.test('a counter with many shares keeps its exact sum, even after its object is garbage-collected', async (t) => {
  const peer = new Telepathine(0)
  const { tables } = getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry
  const table = tables.create('C', 'sum')
  const shares = new Map<number, number>()
  const random = seededRandom(1)
  const at = table.at.bind(table)
  let reads = 0
  table.at = (...args) => (reads++, at(...args))
  for (let step = 0; step < 2_000; step++) {
    const origin = random.below(50)
    const share = (random.unit() - 0.5) * 10 ** (pick(random, [-300, -20, 0, 0, 16, 306]) as number)
    if (random.below(5) === 0) {
      tables.delete(table, `${origin}`)
      shares.delete(origin)
    } else {
      tables.write(table, `${origin}`, encodeValue(share, 64, recordHeaderBytes), undefined)
      shares.set(origin, share)
    }
    const { value } = [...shares.values()].reduce((sum, each) => sum.add(each), new ExactSum())
    if (step % 500 === 499) await collectGarbage()
    reads = 0
    assert.equal(peer.counter('sum').value, value)
    assert.ok(reads <= 4)
  }
  t.ok(peer.counter('sum').delete())
  t.equal(peer.counter('sum').value, 0)
})
