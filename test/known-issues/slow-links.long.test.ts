import t, { type Test } from 'tap'
import type { Telepathine } from '../../lib/index.js'
import type { Simulation } from '../../simulation/index.js'
import { World } from '../fixtures/world.js'
import { Arrivals, formed, range, runUntil, throttle } from '../gossip/fixtures/narrow.js'

const text = (bytes: number): string => 'x'.repeat(bytes)
const sum = (values: readonly number[]): number => values.reduce((total, value) => total + value, 0)
const median = (values: readonly number[]): number => values.toSorted((a, b) => a - b)[values.length >> 1]!

/** Runs a scenario with each seed from 1 to `count`, and returns the results. */
async function withSeeds<T>(count: number, run: (seed: number) => Promise<T>): Promise<T[]> {
  const results: T[] = []
  for (let seed = 1; seed <= count; seed++) results.push(await run(seed))
  return results
}

/** Runs until `joined()` resolves, and returns how long that took and what `inspect` returned at that moment. */
async function join<T>(sim: Simulation, peer: Telepathine, inspect: () => T): Promise<T & { ms: number }> {
  const start = sim.now()
  let result: (T & { ms: number }) | undefined
  void peer.joined().then(() => (result = { ...inspect(), ms: Math.round(sim.now() - start) }))
  await runUntil(sim, () => result !== undefined)
  return result!
}

/**
 * Writes 500 kB on each side of a partition, and heals it. Returns the time to converge, and the fraction of the
 * traffic that the two busiest of the ten peers sent.
 */
async function healPartition(t: Test, seed: number, kind: 'map' | 'keys', sendBytesPerSecond: number) {
  const sim = await formed(t, { peers: 10, seed, latencyMs: [2, 3] })
  const writers = [sim.peers[0]!, sim.peers[5]!]
  sim.partition(range(5))
  await sim.run(7_000)
  for (const writer of writers) {
    for (const i of range(250)) (kind === 'map' ? writer.map('m') : writer).set(`${writer.name} ${i}`, text(2_000))
  }
  await sim.run(4_000)
  sim.heal()
  for (const i of range(10)) sim.network.throttle(i, { sendBytesPerSecond })
  const before = sim.stats().peers
  const hasAll = (peer: Telepathine): boolean =>
    kind === 'map'
      ? peer.map('m').size === 500
      : writers.every((writer) => writer === peer || peer.getRemoteKeys(writer.name).length === 250)
  const ms = await runUntil(sim, () => sim.peers.every(hasAll))
  const sent = sim.stats().peers.map(({ bytes }, i) => bytes - before[i]!.bytes)
  return { ms, busiestShare: sum(sent.toSorted((a, b) => b - a).slice(0, 2)) / sum(sent) }
}

t.test('known issue: Slow map repair', async (t) => {
  const medians = async (kind: 'map' | 'keys', bytesPerSecond: number) => {
    const runs = await withSeeds(5, (seed) => healPartition(t, seed, kind, bytesPerSecond))
    return { ms: median(runs.map(({ ms }) => ms)), share: median(runs.map(({ busiestShare }) => busiestShare)) }
  }
  const [map, keys] = [await medians('map', 100_000), await medians('keys', 100_000)]
  t.ok(
    map.share > 0.5,
    `two of the ten peers send most of the map (${map.share.toFixed(2)}; keys: ${keys.share.toFixed(2)})`,
  )
  t.ok(map.ms > 1.4 * keys.ms, `a map converges in ${map.ms} ms, and as many per-peer keys in ${keys.ms} ms`)

  const { ms } = await medians('map', 1_000_000)
  t.ok(ms < 5_000, `workaround: with ten times the bandwidth, the map converges in ${ms} ms`)
})

t.test('known issue: Large values sent twice', async (t) => {
  const arrivals = new Arrivals(t)
  /** Writes 1 MB in `parts`, at half the speed of a reader's link. Returns how often the data crosses that link. */
  const countCopies = async (seed: number, parts: number): Promise<number> => {
    const sim = await formed(t, { peers: 3, seed })
    const [writer, reader] = sim.peers as [Telepathine, Telepathine]
    sim.network.throttle(1, { receiveBytesPerSecond: 200_000 })
    arrivals.clear()
    for (const i of range(parts)) {
      writer.set(`part ${i}`, text(1_000_000 / parts))
      await sim.run(10_000 / parts)
    }
    await runUntil(sim, () => reader.getRemoteKeys(writer.name).length === parts)
    await sim.run(15_000)
    return Math.round(arrivals.bytes({ self: reader.name }) / 10_000) / 100
  }
  const whole = await withSeeds(3, (seed) => countCopies(seed, 1))
  t.ok(Math.max(...whole) > 1.5, `most of a value that takes 5 s to transfer arrives twice (${whole.join(', ')} times)`)

  // Splitting alone isn't enough, because parts that are written together can also be sent twice.
  const split = await withSeeds(3, (seed) => countCopies(seed, 100))
  t.ok(Math.max(...split) < 1.1, `workaround: 10 kB parts written over time arrive once (${split.join(', ')} times)`)
})

t.test('known issue: Slow join after large writes', async (t) => {
  const joinAndWrite = async (seed: number, writes: 'before' | 'after') => {
    const sim = await formed(t, { peers: 3, seed, latencyMs: [10, 11] })
    const seeds = [...sim.peers]
    for (const each of seeds) for (const i of range(25)) each.set(`price ${i}`, text(4_000))
    await sim.run(1_000)
    const peer = sim.add()
    sim.network.throttle(3, { sendBytesPerSecond: 125_000, receiveBytesPerSecond: 2_000_000 })
    const write = (): void => range(250).forEach((i) => peer.set(`stock ${i}`, text(4_000)))
    if (writes === 'before') write()
    const { ms } = await join(sim, peer, () => ({}))
    if (writes === 'after') write()
    await runUntil(sim, () => seeds.every((each) => each.getRemoteKeys(peer.name).length === 250))
    return ms
  }
  const before = await withSeeds(3, (seed) => joinAndWrite(seed, 'before'))
  t.ok(median(before) > 5_000, `joined() waits behind 1 MB of the peer's own writes (${before.join(', ')} ms)`)

  const after = await withSeeds(3, (seed) => joinAndWrite(seed, 'after'))
  t.ok(Math.max(...after) < 2_000, `workaround: it is fast if the peer writes afterward (${after.join(', ')} ms)`)
})

t.test('known issue: Slow join under heavy map writes', async (t) => {
  /** Six peers rewrite 600 kB of a map, while a seventh joins over a link that carries 100 kB/s. */
  const timeJoin = async (bytesPerSecond: number) => {
    const sim = await formed(t, { peers: 6 })
    for (const writer of sim.peers) {
      let count = 0
      const write = () => writer.map('m').set(`${writer.name} ${count++ % 50}`, [count, text(2_000)])
      range(50).forEach(write)
      writer.every((6 * 2_000_000) / bytesPerSecond, write)
    }
    await sim.run(2_000)
    const peer = sim.add()
    sim.network.throttle(6, { receiveBytesPerSecond: 100_000 })
    let size: number | undefined
    void peer.joined().then(() => (size = peer.map('m').size))
    const ms = await runUntil(sim, () => size !== undefined, 400_000)
    t.equal(size, 300)
    return ms
  }
  const busyMs = await timeJoin(120_000)
  t.ok(busyMs > 90_000, `joined() takes ${busyMs} ms, although one copy takes 6 s`)

  const quietMs = await timeJoin(30_000)
  t.ok(quietMs < 30_000, `workaround: with fewer writes, it takes ${quietMs} ms`)
})

t.test('known issue: Forgotten data is resent', async (t) => {
  /** Returns the bytes that a peer receives in an idle minute, starting three minutes after 100 peers have left. */
  const idleBytes = async (forgetAfterMS: number, seedForgetAfterMS: number): Promise<number> => {
    const world = new World(1)
    const seed = await world.settle(world.peer(0, [], { forgetAfterMS: seedForgetAfterMS }).start().joined())
    const reader = await world.settle(world.peer(0, [seed.name], { forgetAfterMS }).start().joined())
    for (let i = 0; i < 100; i++) {
      const visitor = await world.settle(world.peer(0, [seed.name], { forgetAfterMS }).start().joined())
      visitor.set('role', 'visitor')
      await world.settle(visitor.stop())
    }
    await world.run(180_000)
    const arrivals = new Arrivals(t)
    await world.run(60_000)
    const bytes = arrivals.bytes({ self: reader.name })
    await world.stop()
    return bytes
  }
  const mixed = await idleBytes(120_000, 900_000)
  t.ok(mixed > 500_000, `the peer with the lower value receives their logs over and over (${mixed} bytes)`)

  for (const value of [120_000, 900_000]) {
    const same = await idleBytes(value, value)
    t.ok(same < 20_000, `workaround: if all peers use ${value}, it receives ${same} bytes`)
  }
})

t.test('known issue: Shutdown timeout on a very slow link', async (t) => {
  /** Stops a peer that has to hand off 75 kB over a 10 kB/s link, which needs 7.5 s. */
  const stopAfterPartition = async (timeoutMS: number) => {
    const sim = await formed(t, { peers: 2 })
    const [reader, leaver] = sim.peers as [Telepathine, Telepathine]
    sim.partition([1])
    leaver.map('m').set('large', text(75_000))
    await sim.run(8_000)
    sim.heal()
    sim.network.throttle(0, { receiveBytesPerSecond: 10_000 })
    await runUntil(sim, () => leaver.livePeers().length === 1)
    const before = sim.stats().bytes
    const code = await leaver.stop({ timeoutMS }).then(
      () => undefined,
      (error: { code: string }) => error.code,
    )
    return { code, hasValue: reader.map('m').has('large'), bytes: sim.stats().bytes - before }
  }
  const { code, hasValue } = await stopAfterPartition(12_000)
  t.strictSame([code, hasValue], ['ERR_TIMEOUT', false], 'stop() times out after 12 s, and the value is lost')

  const patient = await stopAfterPartition(60_000)
  t.ok(patient.bytes > 1.5 * 75_000, `parts of the value are sent again (${patient.bytes} bytes in total)`)
  t.strictSame([patient.code, patient.hasValue], [undefined, true], 'workaround: a higher timeoutMS hands it off')
})
