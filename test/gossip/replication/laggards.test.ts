import t, { type Test } from 'tap'
import { Laggards } from '../../../lib/gossip/replication/laggards.js'
import type { Telepathine } from '../../../lib/index.js'
import { Simulation } from '../../../simulation/index.js'
import { long, seeded } from '../../fixtures/long.js'
import { Logged } from '../../peer/fixtures/logged.js'
import { Arrivals, formed, kinds, range, runUntil, throttle } from '../fixtures/narrow.js'

const text = (bytes: number): string => 'x'.repeat(bytes)

/**
 * Makes peer 0 rewrite 16 values at 200 kB/s until `load.isOn` is cleared. The reader's link has half that bandwidth.
 */
function overload(sim: Simulation, reader: number, write = kinds.keys.write as (typeof kinds.events)['write']) {
  const load = { isOn: true, serial: 0 }
  const writer = sim.peers[0]!
  throttle(sim, [reader], 100_000)
  writer.every(20, () => load.isOn && write(writer, `k${++load.serial % 16}`, [load.serial, text(4_000)]))
  return load
}

for (const name of ['keys', 'map entries'] as const) {
  long(`a reader that lags behind on ${name} is excluded from broadcasts until it recovers`, async (t) => {
    const { write, watch } = kinds[name]
    const sim = await formed(t, { peers: 3 })
    const [writer, slow, fast] = sim.peers as [Telepathine, Telepathine, Telepathine]
    let latest = 0
    watch(slow, (value) => (latest = Math.max(latest, (value as number[])[0]!)))
    const load = overload(sim, 1, write)
    await sim.run(9_000)
    const arrivals = new Arrivals(t)
    await sim.run(2_000)
    t.equal(arrivals.bytes({ self: slow.name, kind: 'news' }), 0)
    t.ok(arrivals.bytes({ self: fast.name, kind: 'news' }) > 390_000)
    t.ok(load.serial - latest < 100, `the reader lacks ${load.serial - latest} writes, those of at most 2 s`)
    load.isOn = false
    await runUntil(sim, () => latest === load.serial, 2_000)
    await sim.run(21_000)
    write(writer, 'last', [++load.serial])
    await sim.run(5)
    t.equal(latest, load.serial)
  })
}

long("a burst of map entries does not block the writer's later events to a slow reader", async (t) => {
  const sim = await formed(t, { peers: 4 })
  const [writer, slow] = sim.peers as [Telepathine, Telepathine]
  const delays: number[] = []
  slow.hear('tick', (at: number) => delays.push(sim.now() - at))
  throttle(sim, [1], 100_000)
  for (const i of range(3_000)) writer.map('m').set(`k${i}`, text(1_000))
  for (const _ of range(100)) {
    writer.say('tick', sim.now())
    await sim.run(100)
  }
  await runUntil(sim, () => slow.map('m').size === 3_000, 90_000)
  t.ok(delays.length === 100 && Math.max(...delays) < 6_000, `${delays.length} events, up to ${Math.max(...delays)} ms`)
})

interface Ticks {
  readonly peers: number
  readonly bytesPerSecond: number
  /** The size of each map entry, and how many entries are written initially and on each tick. */
  readonly entries: { readonly bytes: number; readonly first?: number; readonly each?: number }
  readonly ticks: number
}

/**
 * Peer 0 writes to a map, and every 100 ms also increments a counter, sets a key and sends an event. Only peer 1 has a
 * low-bandwidth link.
 */
async function tickBesideMap(t: Test, { peers, bytesPerSecond, entries, ticks }: Ticks) {
  const sim = await formed(t, { peers, options: { logger: new Logged() } })
  const [writer, slow] = sim.peers as [Telepathine, Telepathine]
  const delays: number[] = []
  slow.hear('tick', (at: number) => delays.push(sim.now() - at))
  throttle(sim, [1], bytesPerSecond)
  const map = writer.map('m')
  const put = (count = 0): void => range(count).forEach(() => map.set(`k${map.size}`, text(entries.bytes)))
  put(entries.first)
  for (const tick of range(ticks)) {
    put(entries.each)
    writer.counter('c').add()
    writer.set('tick', tick + 1)
    writer.say('tick', sim.now(), 60_000)
    await sim.run(100)
  }
  return { sim, writer, slow, delays }
}

/**
 * Scenarios in which all peers but the slow reader stop together. `copied` is the minimum number of map entries that
 * must arrive, because the link can't carry a whole burst before the shutdown ends.
 */
const jointStops = {
  'a burst of small entries': { peers: 4, bytesPerSecond: 50e3, entries: { bytes: 1e3, first: 1e3 }, copied: 350 },
  'a burst of large entries': { peers: 4, bytesPerSecond: 100e3, entries: { bytes: 100e3, first: 10 }, copied: 8 },
  'a steady stream of entries': {
    peers: 3,
    bytesPerSecond: 100e3,
    entries: { bytes: 20e3, each: 1 },
    ticks: 40,
    copied: 40,
  },
}

for (const [name, { copied, ...rest }] of Object.entries(jointStops)) {
  long(`a slow reader gets the writes that follow ${name}, even if all other peers stop`, async (t) => {
    const story = { ticks: 30, ...rest }
    const { sim, writer, slow, delays } = await tickBesideMap(t, story)
    await Promise.all(sim.peers.filter((peer) => peer !== slow).map((peer) => peer.stop()))
    await sim.run(2_000)
    const got = [delays.length, slow.getRemote(writer.name, 'tick'), slow.counter('c').value]
    t.strictSame(got, [story.ticks, story.ticks, story.ticks])
    t.ok(slow.map('m').size >= copied, `${slow.map('m').size} entries`)
  })
}

t.test("large map entries delay events to a slow reader only until they leave the writer's log", async (t) => {
  const story = { peers: 4, bytesPerSecond: 50e3, entries: { bytes: 100e3, first: 8 }, ticks: 30 }
  const { delays } = await tickBesideMap(t, story)
  t.ok(delays.length > 25 && Math.max(...delays) < 2_500, `${delays.length} events, up to ${Math.max(...delays)} ms`)
})

seeded('after a short outage, events do not overtake map entries that were written before them', 6, async (t, seed) => {
  const sim = await formed(t, { peers: 3, seed })
  const [writer, , reader] = sim.peers as [Telepathine, Telepathine, Telepathine]
  const found: boolean[] = []
  let serial = 0
  writer.every(20, () => {
    writer.map('m').set(`k${++serial}`, text(120))
    writer.say('written', `k${serial}`)
  })
  reader.hear('written', (key: string) => found.push(reader.map('m').has(key)))
  sim.partition([2])
  await sim.run(1_500)
  sim.heal()
  await sim.run(1_500)
  t.ok(found.length > 140 && found.every(Boolean), `seed ${seed}: ${found.filter(Boolean).length} of ${found.length}`)
})

t.test('two map writers on high-latency links stop concurrently within seven round trips', async (t) => {
  const sim = await formed(t, { peers: 3, latencyMs: [100, 101] })
  const writers = sim.peers.slice(0, 2)
  for (const writer of writers) for (const i of range(100)) writer.map('m').set(`${writer.name} ${i}`, text(200))
  const start = sim.now()
  await Promise.all(writers.map((writer) => writer.stop()))
  t.ok(sim.now() - start < 7 * 200, `${sim.now() - start} ms`)
  t.equal(sim.peers[2]!.map('m').size, 200)
})

long("a large map entry is usually pulled from the writer's log rather than resent by table repair", async (t) => {
  const arrivals = new Arrivals(t)
  for (const i of range(6)) {
    const sim = await formed(t, { peers: 6, seed: i + 1 })
    throttle(sim, [1], 250_000)
    sim.peers[0]!.map('m').set('large', text(1.5e6))
    await runUntil(sim, () => sim.peers[1]!.map('m').size === 1)
  }
  const [pulled, fetched] = [arrivals.bytes({ kind: 'part' }), arrivals.bytes({ kind: 'table' })]
  t.ok(fetched < pulled, `${pulled} bytes pulled, ${fetched} fetched with the tables`)
})

long('table repair delivers a map entry while a long backlog of events is still being pulled', async (t) => {
  const sim = await formed(t, { peers: 3 })
  const [writer, slow] = sim.peers as [Telepathine, Telepathine]
  throttle(sim, [1], 100_000)
  for (const _ of range(600)) writer.say('row', text(5_000), 60_000)
  writer.map('m').set('behind the events', 1)
  await t.resolves(runUntil(sim, () => slow.map('m').size === 1, 15_000))
})

/**
 * Creates 100 members whose receipts always show that they are lagging. `lacksSince` returns the time of the oldest
 * write that they are missing.
 */
function behindMembers(lacksSince: (now: number) => number) {
  const members = range(100).map((i) => ({
    name: `${i}`,
    isLive: true,
    replication: { ackedVersion: 1 },
    connection: {},
  }))
  const named = (name: string) => members[Number(name)]
  const memberList = { liveCount: 100, getByName: named }
  const flow = { isReaderOverloaded: () => true, getLagAtVersion: (_: number, now: number) => now - lacksSince(now) }
  return {
    members,
    laggards: new Laggards(memberList as never, undefined as never, flow as never),
  }
}

t.test('at most 64 members are treated as laggards', async (t) => {
  const { members, laggards } = behindMembers(() => -1_000)
  for (const now of [0, 1_000]) for (const member of members) laggards.recordReceipt(member as never, now)
  t.strictSame([...laggards.getLaggards(1_000)], members.slice(0, 64))
})

t.test('a member that catches up between stalls is not treated as a laggard', async (t) => {
  const { members, laggards } = behindMembers((now) => now - 1_500)
  for (const now of [0, 2_000, 4_000]) laggards.recordReceipt(members[0] as never, now)
  t.equal(laggards.getLaggards(4_000).size, 0)
})

long('relays skip a laggard when they forward broadcasts, but skip no other peer', async (t) => {
  const sim = await formed(t, { peers: 24 })
  const arrivals = new Arrivals(t)
  const writer = sim.peers[0]!
  writer.set('probe', text(4_000))
  await sim.run(100)
  const slow = sim.peers.findIndex(
    ({ name }, i) => i > 0 && !arrivals.bytes({ self: name, peer: writer.name, kind: 'news' }),
  )
  overload(sim, slow)
  await sim.run(12_000)
  arrivals.clear()
  await sim.run(1_000)
  const without = range(24).filter((i) => arrivals.bytes({ self: sim.peers[i]!.name, kind: 'news' }) < 50_000)
  t.strictSame(without, [0, slow])
})

t.test('a reader that stalls repeatedly receives events promptly between stalls', async (t) => {
  const sim = await formed(t, { peers: 3 })
  const [writer, reader] = sim.peers as [Telepathine, Telepathine]
  const delays: number[] = []
  reader.hear('tick', ([at]: [number]) => delays.push(sim.now() - at))
  writer.every(10, () => writer.say('tick', [sim.now(), text(200)]))
  for (const _ of range(3)) {
    sim.pause(1, 2_000)
    await sim.run(3_000)
    delays.length = 0
    await sim.run(2_000)
    t.ok(delays.length >= 199 && Math.max(...delays) < 5, `${delays.length} events, up to ${Math.max(...delays)} ms`)
  }
})

long('a high-latency reader receives broadcasts again after a stall', async (t) => {
  const sim = await formed(t, { peers: 3, latencyMs: [400, 410], options: { preset: 'wan' } })
  await sim.run(10_000)
  const [writer, reader] = sim.peers as [Telepathine, Telepathine]
  const delays: number[] = []
  reader.hear('tick', ([at]: [number]) => delays.push(sim.now() - at))
  writer.every(40, () => writer.say('tick', [sim.now(), text(500)]))
  await sim.run(2_000)
  sim.pause(1, 2_500)
  await sim.run(12_000)
  delays.length = 0
  await sim.run(2_000)
  t.ok(delays.length >= 49 && Math.max(...delays) < 420, `${delays.length} events, up to ${Math.max(...delays)} ms`)
})

/**
 * Makes peer 0 send events as fast as backpressure allows. Returns the writer's progress, and how many events each
 * other peer has received and missed.
 */
function heedDrain(sim: Simulation, count: number) {
  const [writer, ...readers] = sim.peers as [Telepathine, ...Telepathine[]]
  const tallies = readers.map((reader) => {
    const tally = { heard: 0, missed: 0 }
    reader.hear('row', () => tally.heard++)
    reader.on('events:missed', (_, missed) => (tally.missed += missed))
    return tally
  })
  const progress = { said: 0 }
  const write = (): void => {
    for (let hasRoom = true; hasRoom && progress.said < count; progress.said++)
      hasRoom = writer.say('row', text(20_000))
  }
  writer.on('drain', write)
  write()
  return { tallies, progress }
}

for (const readers of [1, 3]) {
  long(`a writer that waits for the drain event slows down for ${readers} slow readers`, async (t) => {
    const sim = await formed(t, { peers: readers + 1 })
    throttle(sim, range(readers + 1).slice(1), 500_000)
    const { tallies } = heedDrain(sim, 1_200)
    await runUntil(sim, () => tallies.every(({ heard, missed }) => heard + missed === 1_200), 90_000)
    for (const tally of tallies) t.strictSame(tally, { heard: 1_200, missed: 0 })
  })
}

long('a reader that missed updates makes progress even while newer broadcasts compete for its link', async (t) => {
  for (const i of range(4)) {
    const sim = await formed(t, { peers: 2, seed: i + 1, latencyMs: [10, 12] })
    const [writer, reader] = sim.peers as [Telepathine, Telepathine]
    throttle(sim, [1], 250_000)
    let [heard, hasRoom] = [0, true]
    reader.hear('row', () => heard++)
    writer.on('drain', () => (hasRoom = true))
    writer.every(66, () => (hasRoom &&= writer.say('row', text(50_000))))
    await sim.run(1_000)
    // The reader is declared dead, so it misses broadcasts.
    sim.pause(1, 4_000)
    await sim.run(8_000)
    const before = heard
    await sim.run(10_000)
    t.ok(heard - before >= 10, `seed ${i + 1}: ${heard - before} events`)
  }
})

long('a shutdown hands off a burst of map entries that takes most of the timeout to send', async (t) => {
  for (const i of range(4)) {
    const sim = new Simulation({ peers: 2, seed: i + 1, latencyMs: [10, 12] })
    const [writer, reader] = sim.peers as [Telepathine, Telepathine]
    await sim.run(1_600)
    throttle(sim, [1], 1e6)
    for (const key of range(130)) writer.map('m').set(`k${key}`, text(50_000))
    await sim.run(300)
    await writer.stop()
    t.equal(reader.map('m').size, 130, `seed ${i + 1}`)
  }
})

long('a reader does not pull entries that are already arriving in order by broadcast', async (t) => {
  const arrivals = new Arrivals(t)
  for (const i of range(4)) {
    const sim = await formed(t, { peers: 2, seed: i + 1, latencyMs: [40, 50] })
    throttle(sim, [1], 100_000)
    const { tallies } = heedDrain(sim, 55)
    await runUntil(sim, () => tallies[0]!.heard === 55)
  }
  t.ok(arrivals.bytes({ kind: 'part' }) < 0.05 * 4 * 55 * 20_000, `${arrivals.bytes({ kind: 'part' })} bytes`)
})

t.test('a stopping writer sends the rest of its log without waiting for pull requests', async (t) => {
  const sim = await formed(t, { peers: 2, latencyMs: [40, 50] })
  const [writer, reader] = sim.peers as [Telepathine, Telepathine]
  sim.partition([1])
  await sim.run(6_000)
  for (const i of range(100)) writer.set(`k${i}`, text(10_000))
  await sim.run(100)
  sim.heal()
  throttle(sim, [1], 200_000)
  await runUntil(sim, () => reader.getRemote(writer.name, 'k0') !== undefined)
  const arrivals = new Arrivals(t)
  let count = 0
  reader.on('set', (_, key) => (count = Number(key.slice(1)) + 1))
  await writer.stop()
  t.equal(count, 100)
  t.ok(arrivals.bytes({ kind: 'pull' }) < 100, `${arrivals.bytes({ kind: 'pull' })} bytes of pulls`)
})

long('small writes do not pile up on the connection to a slow reader when datagrams are blocked', async (t) => {
  const sim = await formed(t, { peers: 2 })
  const writer = sim.peers[0]!
  sim.network.set({ datagrams: false })
  await sim.run(15_000)
  throttle(sim, [1], 50_000)
  const arrivals = new Arrivals(t)
  let serial = 0
  writer.every(2, () => serial < 2_000 && writer.set(`k${serial++ % 16}`, [serial, text(1_000)]))
  await runUntil(sim, () => serial === 2_000)
  await runUntil(sim, () => sim.differences().length === 0, 10_000)
  t.ok(arrivals.bytes({ kind: 'news' }) < 700_000, `${arrivals.bytes({ kind: 'news' })} bytes`)
})

long('a laggard applies backpressure to the writer once the only fast reader is gone', async (t) => {
  const sim = await formed(t, { peers: 3 })
  const load = overload(sim, 1)
  await sim.run(12_000)
  load.isOn = false
  sim.crash(2)
  await sim.run(200)
  const { progress } = heedDrain(sim, 2_000)
  await sim.run(5_000)
  t.ok(progress.said < 600, `${progress.said} events`)
})

t.test('a shutdown hands off the last write to a lagging reader', async (t) => {
  const sim = await formed(t, { peers: 3 })
  const [writer, slow] = sim.peers as [Telepathine, Telepathine]
  const load = overload(sim, 1)
  await sim.run(9_000)
  load.isOn = false
  let hasLast = false
  slow.on('set', (_, key) => (hasLast ||= key === 'last'))
  writer.set('last', 1)
  await writer.stop()
  t.ok(hasLast)
})

t.test('the writer and the reader each log a warning about a sustained lag, and a message when it ends', async (t) => {
  const log = new Logged()
  const sim = await formed(t, { peers: 3, options: { logger: log } })
  const [writer, slow] = sim.peers.map(({ name }) => name)
  const load = overload(sim, 1, kinds.events.write)
  await sim.run(5_000)
  t.strictSame(log.warnings, [])
  await sim.run(10_000)
  t.strictSame(log.warnings.map((line) => line.split(';')[0]).sort(), [
    `telepathine ${writer}: ${slow} is lagging behind this peer's updates`,
    `telepathine ${slow}: this peer is lagging behind the updates from ${writer}`,
  ])
  load.isOn = false
  await runUntil(sim, () => log.infos.length === 2)
  t.equal(log.warnings.length, 2)
})
