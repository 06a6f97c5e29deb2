import t from 'tap'
import fc from 'fast-check'
import { systemClock } from '../../../lib/common/time/clock.js'
import { encodeText } from '../../../lib/gossip/wire/bytes.js'
import { Author } from '../../../lib/gossip/tables/authors.js'
import { createWrite, type Write } from '../../../lib/gossip/tables/table.js'
import { type Counter, Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Simulation } from '../../../simulation/index.js'
import { assertProperty } from '../../fixtures/holds.js'
import { captureWarnings } from '../../fixtures/warnings.js'

const dayMs = 86_400_000
const tablesOf = (peer: Telepathine) => getPeerPort(peer).getInstance(SharedRegistry)!.tables

async function pair(options: TelepathineOptions = {}) {
  const sim = new Simulation({ peers: 2, options })
  await sim.run(2_000)
  const [a, b] = sim.peers.map((peer) => peer.counter('c')) as [Counter, Counter]
  const settle = async (): Promise<number[]> => {
    sim.heal()
    await sim.run(30_000)
    return [a.value, b.value]
  }
  return { sim, a, b, settle }
}

/** Returns the entries of a peer's counter as writes. */
function entriesOf(peer: Telepathine): Write[] {
  const table = tablesOf(peer).peer.gossip.tables.known('C', 'c')
  return [...(table?.rows() ?? [])].map((row) => {
    const { record, author, deadline } = table!.at(row)
    return createWrite(encodeText(table!.keyAt(row)), Uint8Array.from(record), author, deadline)
  })
}

/** Merges writes into a peer's counter, and returns its value. */
function merge(peer: Telepathine, writes: readonly Write[]): number {
  const tables = tablesOf(peer)
  const { gossip, clock } = tables.peer
  for (const write of writes)
    gossip.tables.merge(tables.create('C', 'c'), { ...write, author: new Author(write.author.name) }, clock.now())
  return peer.counter('c').value
}

/** Creates two peers that never start, so that a test decides which entries reach them, and how much time passes. */
function offlinePair(options: TelepathineOptions = {}) {
  let now = 0
  const clock = { ...systemClock, now: () => now, wall: () => 1_800_000_000_000 + now }
  const [writer, other] = [0, 1].map(() => new Telepathine(0, [], { clock, ...options })) as [Telepathine, Telepathine]
  const pass = (ms: number): void => {
    now += ms
    const { tables } = tablesOf(writer).peer.gossip
    tables.tick(now)
    tables.slices.runToCompletion()
  }
  return { writer, other, counter: writer.counter('c'), pass }
}

/** Creates peers that both have a share of 1,000,001, and an offset for all but 1 of it. */
function pairWithOffset() {
  const peers = offlinePair()
  const { writer, other, counter } = peers
  counter.add(1_000_000)
  merge(other, entriesOf(writer))
  other.counter('c').delete()
  counter.add(1)
  merge(writer, entriesOf(other))
  merge(other, entriesOf(writer))
  return peers
}

/** Waiting this many milliseconds gives a new share each possible remainder. */
const remainders = [0, 1, 2, 3, 4, 5, 6, 7]

t.test('delete() keeps a concurrent increment, and nothing else', async (t) => {
  const { sim, a, b, settle } = await pair()
  const heard: number[] = []
  a.on('change', (value) => heard.push(value))
  b.add(1_000_000)
  await sim.run(100)
  a.delete()
  b.add(1)
  t.strictSame(await settle(), [1, 1])
  a.delete()
  b.add(2)
  t.strictSame(await settle(), [2, 2])
  t.strictSame(heard, [1_000_000, 0, 1, 0, 2])
})

t.test('concurrent deletions subtract an amount once', async (t) => {
  const { sim, a, b, settle } = await pair()
  b.add(300)
  await sim.run(100)
  a.delete()
  b.delete()
  b.add(7)
  t.strictSame(await settle(), [7, 7])
})

t.test('delete() keeps earlier increments that it has not seen, even if its clock is ahead', async (t) => {
  const { sim, a, b, settle } = await pair()
  sim.skewClock(0, 3_600_000)
  b.add(10)
  await sim.run(100)
  sim.partition([1])
  b.add(5)
  await sim.run(1_000)
  a.delete()
  t.strictSame(await settle(), [5, 5])
})

t.test('delete() works with the lowest maxValueBytes', async (t) => {
  const { sim, a, b, settle } = await pair({ maxValueBytes: 16 })
  b.add(0.5)
  await sim.run(100)
  a.delete()
  b.add(2)
  t.strictSame(await settle(), [2, 2])
})

t.test("an offset doesn't count as a share, and is freed when its counter is deleted", async (t) => {
  const { writer, counter, pass } = pairWithOffset()
  const table = tablesOf(writer).create('C', 'c')
  t.strictSame([counter.value, table.size, tablesOf(writer).totals.countShares(table)], [1, 2, 1])
  counter.delete()
  pass(31 * dayMs)
  t.strictSame(writer.counterNames(), [])
})

t.test("an absent peer's offset doesn't apply to a counter that was deleted and used again", async (t) => {
  for (const idleDays of [0, 29]) {
    const { writer, other, counter, pass } = pairWithOffset()
    counter.delete()
    pass(idleDays * dayMs)
    // Start enough series for the timestamps to return to the remainder of the first.
    for (const _ of remainders.slice(1)) {
      counter.add()
      counter.delete()
    }
    counter.add(5)
    pass(60 * dayMs)
    t.equal(merge(writer, entriesOf(other)), 5, `used again after ${idleDays} days`)
  }
})

t.test('a deletion stays exact until the end of its lifetime', async (t) => {
  const { writer, other, counter, pass } = offlinePair()
  counter.add(1_000)
  merge(other, entriesOf(writer))
  other.counter('c').delete()
  pass(30 * dayMs - 1_000)
  counter.add(1)
  t.equal(merge(writer, entriesOf(other)), 1)
})

t.test("a reset that a peer keeps for too long doesn't apply to a later share", async (t) => {
  for (const ms of remainders) {
    const { writer, other, counter, pass } = offlinePair()
    counter.add(1_000)
    counter.delete()
    merge(other, entriesOf(writer))
    pass(30.5 * dayMs + ms)
    t.strictSame(entriesOf(writer), [])
    counter.add(1)
    t.equal(merge(other, entriesOf(writer)), 1)
  }
})

t.test("a reset that the writer has evicted doesn't apply to its next share", async (t) => {
  for (const ms of remainders) {
    const { writer, other, counter, pass } = offlinePair({ maxSharedBytes: 1 << 16 })
    counter.add(1_000)
    counter.delete()
    merge(other, entriesOf(writer))
    await captureWarnings(async () => {
      pass(1_000)
      for (let i = 0; i < 200; i++) writer.map('m').delete(`key ${i}`)
      pass(1_000 + ms)
    })
    t.strictSame(entriesOf(writer), [])
    counter.add(1)
    t.equal(merge(other, entriesOf(writer)), 1)
  }
})

t.test("deleted increments don't reappear if an offset's entry arrives before its share's", async (t) => {
  for (const offsetState of ['replaced', 'deleted'] as const) {
    const { writer, other, counter } = pairWithOffset()
    const third = new Telepathine(0)
    counter.add(2)
    merge(third, entriesOf(writer))
    third.counter('c').delete()
    if (offsetState === 'replaced') counter.add(4)
    merge(writer, entriesOf(third))
    const offsets = entriesOf(writer).filter(({ key }) => key[0] === '-'.charCodeAt(0))
    t.strictSame([other.counter('c').value, merge(other, offsets)], [1, 0], offsetState)
  }
})

t.test('entries that arrive in any order never produce a total that is not a sum of increments', async (t) => {
  const action = fc.constantFrom('add', 'add', 'delete', 'toDeleter', 'toWriter')
  const property = fc.property(fc.array(action, { maxLength: 20, size: 'max' }), fc.gen(), (actions, gen) => {
    const [writer, deleter, reader] = [new Telepathine(0), new Telepathine(0), new Telepathine(0)]
    const history: Write[] = []
    let [added, deleted] = [0, 0]
    for (const each of actions) {
      if (each === 'add') {
        writer.counter('c').add(added + 1)
        added = 2 * added + 1
      } else if (each === 'delete') {
        deleted |= deleter.counter('c').value
        deleter.counter('c').delete()
      } else if (each === 'toWriter') merge(writer, entriesOf(deleter))
      else merge(deleter, entriesOf(writer))
      history.push(...entriesOf(writer), ...entriesOf(deleter))
    }
    const shuffled = gen(fc.shuffledSubarray, history, { minLength: history.length })
    const totals = shuffled.map((write) => merge(reader, [write]))
    return totals.every((total) => (total & ~added) === 0) && reader.counter('c').value === (added & ~deleted)
  })
  t.doesNotThrow(() => assertProperty(property))
})
