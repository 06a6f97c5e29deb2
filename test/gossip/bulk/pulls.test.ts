import t, { type Test } from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import type { Simulation } from '../../../simulation/index.js'
import { long, seeded } from '../../fixtures/long.js'
import { Arrivals, caller, formed, kinds, range, runUntil, throttle } from '../fixtures/narrow.js'

const text = (bytes: number): string => 'x'.repeat(bytes)

/** Gives peer 0 `count` keys of `bytes` bytes each, then adds a peer that starts to copy them. */
async function joining(t: Test, peers: number, count: number, bytes: number, prepare?: (sim: Simulation) => void) {
  const sim = await formed(t, { peers })
  const owner = sim.peers[0]!
  for (const i of range(count)) owner.set(`k${i}`, text(bytes))
  await sim.run(3_000)
  prepare?.(sim)
  const arrivals = new Arrivals(t)
  const newcomer = sim.add()
  const hasAll = (): boolean => newcomer.getRemote(owner.name, `k${count - 1}`) !== undefined
  return { sim, newcomer, arrivals, hasAll }
}

for (const [name, { write, watch }] of Object.entries(kinds)) {
  t.test(`a reconnecting peer receives missing ${name} once, at link speed, without blocking calls`, async (t) => {
    const sim = await formed(t, { peers: 4 })
    const [first, back] = sim.peers as [Telepathine, Telepathine]
    const beginCalls = caller(sim, first, back)
    let count = 0
    watch(back, () => count++)
    sim.partition([1])
    await sim.run(5_000)
    for (const writer of [0, 2, 3]) for (const i of range(100)) write(sim.peers[writer]!, `k${i}`, text(2_000))
    await sim.run(4_000)
    const arrivals = new Arrivals(t)
    sim.heal()
    throttle(sim, [1], 100_000)
    await runUntil(sim, () => count > 0 && first.livePeers().includes(back.name))
    const calls = beginCalls()
    const ms = await runUntil(sim, () => count === 300)
    await sim.run(3_000)
    t.ok(ms < 1.3 * 6_000, `${ms} ms`)
    t.ok(arrivals.bytes({ self: back.name }) < 1.2 * 600_000, `${arrivals.bytes({ self: back.name })} bytes`)
    t.ok(calls.length > 20 && Math.max(...calls) < 2_000, `calls took up to ${Math.max(...calls)} ms`)
  })
}

long('a joining peer downloads each key only once, even if its link slows down mid-transfer', async (t) => {
  const { sim, newcomer, arrivals, hasAll } = await joining(t, 4, 1_500, 1_000)
  let count = 0
  newcomer.know('*', () => count++)
  const countOnJoining = newcomer.joined().then(() => count)
  throttle(sim, [4], 10_000_000)
  // The first two pull responses (windows) hold about 270 keys, and the third covers the rest.
  for (let step = 0; step < 4_000; step++) if (count < 275) await sim.run(0.25)
  t.ok(count >= 275 && count < 500, `${count} keys arrived over the fast link`)
  throttle(sim, [4], 20_000)
  await runUntil(sim, hasAll, 300_000)
  await sim.run(10_000)
  t.equal(await countOnJoining, 1_500)
  const bytes = arrivals.bytes({ self: newcomer.name, kind: 'part' })
  t.ok(bytes < 1.1 * 1_500_000, `${bytes} bytes`)
})

t.test('a reconnecting peer that missed only a few writes receives them without a pull request', async (t) => {
  const sim = await formed(t, { peers: 3 })
  const [writer, reader] = sim.peers as [Telepathine, Telepathine]
  sim.partition([1])
  await sim.run(5_000)
  for (const i of range(6)) writer.set(`k${i}`, text(1_000))
  await sim.run(2_000)
  const arrivals = new Arrivals(t)
  sim.heal()
  await runUntil(sim, () => reader.getRemote(writer.name, 'k5') !== undefined)
  t.equal(arrivals.bytes({ kind: 'pull' }), 0)
})

for (const [name, { write, watch }] of Object.entries(kinds)) {
  for (const [seed, count] of Object.entries({ 'with little state': 0, 'with a lot of state': 100 })) {
    t.test(`a seed ${seed} receives a new peer's ${name} before joined() resolves`, async (t) => {
      const { sim, newcomer } = await joining(t, 1, count, 1_000)
      let seen = 0
      watch(sim.peers[0]!, (value) => (seen += Number(value === text(999))))
      for (const i of range(100)) write(newcomer, `early${i}`, text(999))
      const work = new Dispatcher(newcomer)
      new Dispatcher(sim.peers[0]!).serve('count', () => seen)
      const counted = newcomer.joined().then(() => work.request('count'))
      await sim.run(2_000)
      t.equal(await counted, 100)
    })
  }
}

t.test('once reachable, a seed pulls the writes of a peer that founded its own cluster meanwhile', async (t) => {
  const { sim, newcomer, arrivals } = await joining(t, 1, 10, 1_000)
  sim.partition([1])
  await sim.run(8_000)
  throttle(sim, [1], 500_000)
  for (const i of range(100)) newcomer.set(`k${i}`, text(10_000))
  sim.heal()
  await runUntil(sim, () => sim.peers[0]!.getRemote(newcomer.name, 'k99') !== undefined)
  const sent = (kind: string): number => arrivals.bytes({ peer: newcomer.name, kind })
  // The new peer has founded its own cluster. Until it knows the seed, it pushes only enough to fill the connection
  // once.
  t.ok(sent('delta') < 256 << 10 && sent('part') > 700_000, `${sent('delta')} bytes unasked, ${sent('part')} pulled`)
})

for (const name of ['keys', 'events'] as const) {
  seeded(`a new worker receives its seed's ${name} before it runs the first call`, 5, async (t, seed) => {
    const sim = await formed(t, { peers: 2, seed, latencyMs: [10, 15] })
    const work = new Dispatcher(sim.peers[0]!)
    for (const i of range(1_000)) kinds[name].write(sim.peers[0]!, `k${i}`, text(1_000))
    await sim.run(1_000)
    const worker = sim.add()
    let seen = 0
    kinds[name].watch(worker, () => seen++)
    new Dispatcher(worker).serve('count', () => seen)
    const counted = work.waitFor('count').then(() => work.request('count'))
    await sim.run(400)
    t.equal(await counted, 1_000)
  })
}

/**
 * Writes 30 kB, then calls a new worker over a high-latency link. Returns whether the worker had all the data when it
 * ran the call, or the error code.
 */
async function callingNewWorker(t: Test, seed: number, afterCall?: (worker: Telepathine) => void): Promise<unknown> {
  const sim = await formed(t, { peers: 1, seed, latencyMs: [120, 130] })
  const owner = sim.peers[0]!
  const work = new Dispatcher(owner)
  for (const i of range(3)) owner.set(`k${i}`, text(10_000))
  await sim.run(1_000)
  const worker = sim.add()
  new Dispatcher(worker).serve('has', () => worker.getRemote(owner.name, 'k2') !== undefined)
  const outcome = work
    .waitFor('has')
    .then(() => (afterCall?.(worker), work.request('has')))
    .catch((error: { code: string }) => error.code)
  await sim.run(5_000)
  return outcome
}

seeded('a call to a new worker waits for its initial sync, even on a high-latency link', 5, async (t, seed) => {
  t.equal(await callingNewWorker(t, seed), true)
})

seeded('a worker that shuts down rejects calls that are waiting for its initial sync', 5, async (t, seed) => {
  t.equal(await callingNewWorker(t, seed, (worker) => void worker.stop({ grace: 5_000 })), 'ERR_NO_WORKER')
})

seeded("a worker delays a call until it has the caller's log, even if a third peer supplies it", 5, async (t, seed) => {
  const sim = await formed(t, { peers: 4, seed, latencyMs: [25, 27] })
  const owner = sim.peers[3]!
  const work = new Dispatcher(owner)
  for (const i of range(10)) owner.set(`k${i}`, text(10_000))
  await sim.run(1_000)
  sim.crash(0)
  await sim.run(300)
  const worker = sim.restart(0)
  new Dispatcher(worker).serve('has', () => worker.getRemote(owner.name, 'k9') !== undefined)
  const has = work.waitFor('has').then(() => work.request('has'))
  await sim.run(2_000)
  t.equal(await has, true)
})

seeded('a map that takes several round trips to copy is complete when the first call returns', 5, async (t, seed) => {
  const sim = await formed(t, { peers: 1, seed, latencyMs: [10, 10] })
  for (const i of range(300)) sim.peers[0]!.map('config').set(`k${i}`, text(1_000))
  new Dispatcher(sim.peers[0]!).serve('echo', () => 1)
  await sim.run(5_000)
  const newcomer = sim.add()
  const work = new Dispatcher(newcomer)
  const answer = work.waitFor('echo').then(() => work.request('echo'))
  const size = answer.then(() => newcomer.map('config').size)
  await sim.run(400)
  t.equal(await size, 300)
})

for (const [name, { write, watch }] of Object.entries(kinds)) {
  long(`a new worker runs its first call after copying about 4 MiB of ${name}, not all of them`, async (t) => {
    const sim = await formed(t, { peers: 1 })
    const work = new Dispatcher(sim.peers[0]!)
    for (const i of range(1_200)) write(sim.peers[0]!, `k${i}`, text(10_000))
    await sim.run(5_000)
    const worker = sim.add()
    throttle(sim, [1], 25e6)
    let bytes = 0
    watch(worker, (value) => (bytes += (value as string).length))
    new Dispatcher(worker).serve('bytes', () => bytes)
    const answer = work.waitFor('bytes').then(() => work.request('bytes'))
    await sim.run(1_000)
    const seen = (await answer) as number
    t.ok(seen > 4e6 && seen < 5e6, `${seen} bytes`)
  })
}

t.test('a joining peer copies a small map with a single request', async (t) => {
  const sim = await formed(t, { peers: 1 })
  for (const i of range(30)) sim.peers[0]!.map('config').set(`k${i}`, text(1_000))
  await sim.run(5_000)
  const arrivals = new Arrivals(t)
  const newcomer = sim.add()
  await sim.run(1_000)
  t.equal(newcomer.map('config').size, 30)
  t.ok(arrivals.bytes({ peer: newcomer.name, kind: 'table' }) < 1_000, 'one request, of 512 bytes of buckets')
  t.ok(arrivals.bytes({ self: newcomer.name, kind: 'table' }) < 35_000, 'no entry arrives twice')
})

t.test("on a low-bandwidth link, calls wait only briefly for the initial copy of the caller's log", async (t) => {
  const { sim, newcomer, hasAll } = await joining(t, 1, 1_000, 1_000)
  throttle(sim, [1], 100_000)
  const beginCalls = caller(sim, sim.peers[0]!, newcomer)
  await sim.run(100)
  const calls = beginCalls()
  await sim.run(6_000)
  t.notOk(hasAll())
  t.ok(calls.length > 15 && Math.max(...calls) < 1_000, `calls took ${calls.map(Math.round).join(', ')} ms`)
})

t.test('a lone founder sends its log to the first joining peer by pull rather than by push', async (t) => {
  const { sim, arrivals, hasAll } = await joining(t, 1, 100, 1_000)
  await runUntil(sim, hasAll)
  t.ok(arrivals.bytes({ kind: 'delta' }) < 8_000 && arrivals.bytes({ kind: 'part' }) > 99_000)
})

seeded('a joining peer sees no gap in the event sequence if old events expire while it syncs', 5, async (t, seed) => {
  const sim = await formed(t, { peers: 2, seed, latencyMs: [20, 25] })
  const writer = sim.peers[0]!
  let count = 0
  writer.every(10, () => writer.say('tick', [count++, text(200)], 1_500))
  await sim.run(2_000)
  for (const join of range(4)) {
    const arrivals = new Arrivals(t)
    const saidBefore = count
    const heard: number[] = []
    sim.add().hear('tick', ([n]: [number]) => void heard.push(n))
    await sim.run(1_000)
    t.ok(arrivals.bytes({ kind: 'part' }) > 0 && heard[0]! < saidBefore - 100, 'pulls old events')
    t.equal(heard.at(-1)! - heard[0]! + 1, heard.length, `join ${join} has no gap`)
  }
})

t.test('a joining peer receives short logs and their events without sending a pull request', async (t) => {
  const sim = await formed(t, { peers: 30 })
  for (const peer of sim.peers) peer.say('hello', text(300))
  await sim.run(1_000)
  const arrivals = new Arrivals(t)
  let heard = 0
  sim.add().hear('hello', () => void heard++)
  await runUntil(sim, () => heard === 30)
  t.equal(arrivals.bytes({ kind: 'pull' }), 0)
})

t.test('a joining peer that never catches up reports the events that it misses', async (t) => {
  const sim = await formed(t, { peers: 2 })
  const writer = sim.peers[0]!
  let said = 0
  writer.every(20, () => writer.say('e', [++said, text(4_000)], 3_000))
  await sim.run(3_000)
  const newcomer = sim.add()
  throttle(sim, [2], 100_000)
  const tally = { first: said + 5, last: 0, heard: 0, missed: 0 }
  newcomer.hear('e', ([serial]: [number]) => (tally.last = serial) >= tally.first && tally.heard++)
  newcomer.on('events:missed', (_, count) => (tally.missed += count))
  await sim.run(10_000)
  const due = tally.last - tally.first + 1
  t.ok(tally.missed > 100 && Math.abs(tally.heard + tally.missed - due) <= 5, JSON.stringify(tally))
})

const silences = {
  crashes: (sim: Simulation, source: number) => sim.crash(source),
  'loses power': (sim: Simulation, source: number) => sim.crash(source, { silent: true }),
  stalls: (sim: Simulation, source: number) => sim.pause(source, 30_000),
}

for (const [name, silence] of Object.entries(silences)) {
  long(`a joining peer pulls from another peer when the one it is copying from ${name}`, async (t) => {
    const { sim, newcomer, arrivals, hasAll } = await joining(t, 3, 100, 10_000)
    throttle(sim, [3], 200_000)
    await sim.run(2_000)
    arrivals.clear()
    await sim.run(200)
    const source = sim.peers.findIndex(({ name: peer }) => arrivals.bytes({ self: newcomer.name, peer, kind: 'part' }))
    silence(sim, source)
    const ms = await runUntil(sim, hasAll)
    t.ok(ms < 3_000 + 3_500, `${ms} ms for the remaining 3 s`)
  })
}

for (const [count, bytes] of [
  [400, 10_000],
  [4, 1_000_000],
] as const) {
  long(`peers on slow links do not delay another peer's initial sync (values of ${bytes} bytes)`, async (t) => {
    const { sim, hasAll } = await joining(t, 5, count, bytes, (sim) => throttle(sim, [1, 2, 3, 4], 100_000))
    throttle(sim, [5], 1e6)
    const ms = await runUntil(sim, hasAll)
    t.ok(ms < 1.5 * 4_000, `${ms} ms`)
  })
}

long('a value that takes many pull requests is transferred only once, without blocking calls', async (t) => {
  const { sim, newcomer, arrivals, hasAll } = await joining(t, 3, 1, 1e6)
  const beginCalls = caller(sim, sim.peers[1]!, newcomer)
  throttle(sim, [3], 100_000)
  await sim.run(2_000)
  const calls = beginCalls()
  await runUntil(sim, hasAll, 12_000)
  await sim.run(3_000)
  t.ok(arrivals.bytes({ kind: 'part' }) < 1.1e6, `${arrivals.bytes({ kind: 'part' })} bytes`)
  t.ok(calls.length > 20 && Math.max(...calls) < 2_000, `calls took up to ${Math.max(...calls)} ms`)
})

long('a joining peer on a high-latency link copies a large value once, although eight peers have it', async (t) => {
  const sim = await formed(t, { peers: 8, latencyMs: [40, 44] })
  const owner = sim.peers[0]!
  owner.set('large', text(5e6))
  await sim.run(3_000)
  const arrivals = new Arrivals(t)
  const newcomer = sim.add()
  throttle(sim, [8], 12e6)
  await runUntil(sim, () => newcomer.getRemote(owner.name, 'large') !== undefined, 2_000)
  t.ok(arrivals.bytes({ kind: 'part' }) < 5.5e6, `${arrivals.bytes({ kind: 'part' })} bytes`)
})

long('a small key still arrives if it is always rewritten right after a large value', async (t) => {
  const sim = await formed(t, { peers: 3 })
  const [writer, reader] = sim.peers as [Telepathine, Telepathine]
  throttle(sim, [1], 100_000)
  for (const round of range(30)) {
    writer.set('large', [round, text(300_000)])
    writer.set('small', round)
    await sim.run(1_000)
  }
  t.ok((reader.getRemote(writer.name, 'small') as number) > 20)
})

long('a join waits for a large value as long as its parts keep arriving', async (t) => {
  const { sim, newcomer, hasAll } = await joining(t, 2, 1, 800_000)
  throttle(sim, [2], 100_000)
  const results: boolean[] = []
  void newcomer.joined().then(() => results.push(hasAll()))
  await runUntil(sim, () => results.length > 0)
  t.strictSame(results, [true])
})

long('a joining peer receives a large value even if every peer that has it stalls repeatedly', async (t) => {
  // With infrequent heartbeats, the stalls are too short for a peer to be declared dead.
  const sim = await formed(t, { peers: 2, options: { heartbeatIntervalMS: 3_000 } })
  const owner = sim.peers[0]!
  owner.set('large', text(600_000))
  await sim.run(3_000)
  const newcomer = sim.add()
  throttle(sim, [2], 100_000)
  for (const i of [0, 1]) sim.peers[i]!.every(4_000, () => sim.pause(i, 2_500))
  await t.resolves(runUntil(sim, () => newcomer.getRemote(owner.name, 'large') !== undefined))
})

long('a join over a slow link finishes even though another peer keeps deleting its keys', async (t) => {
  const sim = await formed(t, { peers: 3 })
  const owner = sim.peers[0]!
  let serial = 0
  owner.every(500, () => {
    owner.delete(`t${serial++}`)
    owner.set(`t${serial}`, 1)
  })
  await sim.run(60_000)
  for (const i of range(100)) owner.set(`k${i}`, text(10_000))
  await sim.run(3_000)
  const newcomer = sim.add()
  throttle(sim, [3], 100_000)
  const ms = await runUntil(sim, () => newcomer.getRemote(owner.name, 'k99') !== undefined)
  t.ok(ms < 1.4 * 10_000, `${ms} ms`)
})

t.test('calls are not blocked by the broadcast of a large value', async (t) => {
  const sim = await formed(t, { peers: 2 })
  const [writer, reader] = sim.peers as [Telepathine, Telepathine]
  const beginCalls = caller(sim, writer, reader)
  await sim.run(1_000)
  throttle(sim, [1], 250_000)
  writer.set('large', text(3e6))
  const calls = beginCalls()
  await runUntil(sim, () => reader.getRemote(writer.name, 'large') !== undefined)
  t.ok(calls.length > 30 && Math.max(...calls) < 2_000, `calls took up to ${Math.max(...calls)} ms`)
})

/** Peer 3 misses 150 writes during a partition, and uploads 1 MB over a slow uplink as soon as it reconnects. */
async function returnWithUpload(t: Test, write: 'say' | 'set', seed = 1) {
  const sim = await formed(t, { peers: 4, seed, latencyMs: [10, 11] })
  const reader = sim.peers[3]!
  sim.partition([3])
  for (const server of sim.peers.slice(0, 3)) for (const i of range(50)) server[write](`k${i}`, text(6_000))
  await sim.run(8_000)
  sim.heal()
  sim.network.throttle(3, { sendBytesPerSecond: 125_000, receiveBytesPerSecond: 2e6 })
  reader.once('peer:start', () => range(100).forEach((i) => reader.set(`k${i}`, text(10_000))))
  return { sim, reader }
}

seeded('a reconnecting peer gets missed events before they expire, even if its uplink is busy', 40, async (t, seed) => {
  const { sim, reader } = await returnWithUpload(t, 'say', seed)
  let heard = 0
  reader.hear('*', () => heard++)
  await sim.run(14_000)
  t.equal(heard, 150)
})

t.test('a request for a push still delivers the events if it waits a long time behind an upload', async (t) => {
  const sim = await formed(t, { peers: 2, latencyMs: [10, 11] })
  const [writer, reader] = sim.peers as [Telepathine, Telepathine]
  let heard = 0
  reader.hear('*', () => heard++)
  sim.partition([1])
  for (const i of range(50)) writer.say(`k${i}`, text(6_000), 120_000)
  await sim.run(8_000)
  sim.heal()
  sim.network.throttle(1, { sendBytesPerSecond: 10_000 })
  reader.once('peer:start', () => range(300).forEach((i) => reader.set(`k${i}`, text(10_000))))
  await sim.run(55_000)
  t.equal(heard, 50)
})

long('a reconnecting peer that is missing keys but no events pulls them, even if its uplink is busy', async (t) => {
  const { sim, reader } = await returnWithUpload(t, 'set')
  const arrivals = new Arrivals(t)
  await runUntil(sim, () => sim.peers.slice(0, 3).every(({ name }) => reader.getRemoteKeys(name).length === 50))
  const pulled = arrivals.bytes({ self: reader.name, kind: 'part' })
  t.ok(pulled > 800_000, `${pulled} bytes`)
})
