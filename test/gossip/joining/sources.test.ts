import t, { type Test } from 'tap'
import { long, seeded } from '../../fixtures/long.js'
import { Arrivals, formed, range, runUntil, throttle } from '../fixtures/narrow.js'

const text = (bytes: number): string => 'x'.repeat(bytes)
const bytesPerMs = 100

/**
 * Adds a peer that joins over a slow link while peer 0 rewrites its keys or sends events. `load` is the fraction of the
 * link's bandwidth that those writes use.
 */
async function joinBusyWriter(t: Test, { seed = 1, keys = 200, bytes = 1_000, load = 0.2, sendsEvents = false }) {
  const sim = await formed(t, { peers: 2, seed, latencyMs: [18, 22] })
  const writer = sim.peers[0]!
  for (const i of range(keys)) writer.set(`k${i}`, text(bytes))
  await sim.run(1_000)
  let random = seed
  writer.every(bytes / bytesPerMs / load, () => {
    random = (random * 48_271) % 2_147_483_647
    writer[sendsEvents ? 'say' : 'set'](`k${random % keys}`, [random, text(bytes)])
  })
  const peer = sim.add()
  throttle(sim, [2], bytesPerMs * 1_000)
  const held = (): number => peer.getRemoteKeys(writer.name).length
  let result: { missing: number; isComplete: boolean } | undefined
  void peer.joined().then(() => (result = { missing: keys - held(), isComplete: peer.isComplete }))
  const joined = (withinMs?: number) => runUntil(sim, () => result !== undefined, withinMs).then(() => result)
  return { sim, held, joined }
}

const complete = { missing: 0, isComplete: true }

seeded('joined() waits for keys that are rewritten during the initial sync', 5, async (t, seed) => {
  const { joined } = await joinBusyWriter(t, { seed })
  t.strictSame(await joined(), complete)
})

seeded('a join waits for rewritten values that each take over a second to arrive', 3, async (t, seed) => {
  const { joined } = await joinBusyWriter(t, { seed, keys: 12, bytes: 150_000, load: 0.3 })
  t.strictSame(await joined(), complete)
})

long('a join waits for keys that are being overwritten, even if their writer stalls briefly', async (t) => {
  for (const seed of [1, 2, 3, 4]) {
    const { sim, held, joined } = await joinBusyWriter(t, { seed, keys: 600, load: 0.4 })
    await runUntil(sim, () => held() > 480)
    sim.pause(0, 1_700)
    t.strictSame(await joined(), complete)
  }
})

t.test('a join completes even if constant key updates overload the link', async (t) => {
  const { joined } = await joinBusyWriter(t, { load: 2 })
  t.match(await joined(15_000), { isComplete: true })
})

t.test('a join is delayed only briefly if events overload the link', async (t) => {
  const { joined } = await joinBusyWriter(t, { load: 2, sendsEvents: true })
  t.strictSame(await joined(8_000), complete)
})

seeded('a join keeps waiting while its requests are queued behind local writes', 5, async (t, seed) => {
  const sim = await formed(t, { peers: 3, seed, latencyMs: [10, 11] })
  const servers = [...sim.peers]
  for (const server of servers) for (const i of range(20)) server.set(`k${i}`, text(2_000))
  await sim.run(1_000)
  const peer = sim.add()
  sim.network.throttle(3, { sendBytesPerSecond: 125_000, receiveBytesPerSecond: 2e6 })
  for (const i of range(100)) peer.set(`k${i}`, text(4_000))
  let keys: number | undefined
  void peer.joined().then(() => (keys = servers.flatMap(({ name }) => peer.getRemoteKeys(name)).length))
  await runUntil(sim, () => keys !== undefined, 16_000)
  t.equal(keys, 60)
})

long('frequent short-lived clients do not slow down later joins', async (t) => {
  const sim = await formed(t, { peers: 6 })
  let serial = 0
  for (const peer of sim.peers) peer.every(500, () => peer.map('cache').set(`k${serial++ % 40}`, text(10_000)))
  await sim.run(8_000)
  const times: number[] = []
  for (const i of range(8)) {
    const client = sim.add()
    const start = sim.now()
    sim.network.throttle(6 + i, { receiveBytesPerSecond: 1e6 })
    void client.joined().then(() => {
      times.push(sim.now() - start)
      return client.stop()
    })
    await sim.run(4_000)
  }
  t.ok(times[7]! <= 2 * times[0]!, `${times.join(', ')} ms`)
})

seeded('after a full cluster restart, a join waits for persisted data that is still arriving', 3, async (t, seed) => {
  const sim = await formed(t, { peers: 3, seed, options: { persistShared: './data' } })
  sim.crash(0)
  for (const i of range(1_200)) sim.peers[1]!.map('m').set(`k${i}`, text(1_000))
  await sim.run(3_000)
  for (const i of [1, 2]) sim.crash(i)
  await sim.run(10_000)
  const empty = range(3).map((i) => sim.restart(i))[0]!
  sim.network.throttle(0, { receiveBytesPerSecond: 100_000 })
  let result: object | undefined
  void empty.joined().then(() => (result = { missing: 1_200 - empty.map('m').size, isComplete: empty.isComplete }))
  await runUntil(sim, () => result !== undefined)
  t.strictSame(result, complete)
})

seeded('a joining peer sends its log to each seed once', 5, async (t, seed) => {
  const sim = await formed(t, { peers: 3, seed, latencyMs: [10, 11] })
  const servers = [...sim.peers]
  for (const server of servers) for (const i of range(25)) server.set(`k${i}`, text(4_000))
  await sim.run(1_000)
  const arrivals = new Arrivals(t)
  const peer = sim.add()
  sim.network.throttle(3, { sendBytesPerSecond: 125_000, receiveBytesPerSecond: 2e6 })
  for (const i of range(25)) peer.set(`k${i}`, text(4_000))
  await sim.run(8_000)
  for (const server of servers) {
    t.equal(server.getRemoteKeys(peer.name).length, 25)
    const bytes = arrivals.bytes({ self: server.name, peer: peer.name })
    t.ok(bytes < 120_000, `${bytes} bytes`)
  }
})

seeded('joining through a still-joining seed skips earlier events sent with newcomers: false', 5, async (t, seed) => {
  const sim = await formed(t, { peers: 1, seed })
  const sender = sim.peers[0]!
  for (const i of range(300)) sender.say('e', [i, text(1_000)], { newcomers: false, durationMS: 60_000 })
  await sim.run(2_000)
  sim.add()
  sim.network.link(0, 1, { latencyMs: [20, 21] })
  await sim.run(70 + 10 * seed)
  const heard: unknown[] = []
  sim.add().hear('e', (value) => heard.push(value))
  sim.network.link(0, 2, { latencyMs: [20, 21] })
  await sim.run(200)
  sender.say('e', 'new', { newcomers: false })
  await sim.run(5_000)
  t.strictSame([heard.length, heard.at(-1)], [1, 'new'])
})

seeded('a join does not time out while its requests are queued behind local writes', 3, async (t, seed) => {
  const sim = await formed(t, { peers: 3, seed, latencyMs: [10, 11] })
  for (const server of sim.peers) for (const i of range(25)) server.set(`k${i}`, text(4_000))
  await sim.run(2_000)
  const peer = sim.add()
  sim.network.throttle(3, { sendBytesPerSecond: 125_000, receiveBytesPerSecond: 40_000 })
  for (const i of range(40)) peer.set(`k${i}`, text(4_000))
  let isComplete: boolean | undefined
  void peer.joined().then(() => (isComplete = peer.isComplete))
  await runUntil(sim, () => isComplete !== undefined)
  t.ok(isComplete)
})
