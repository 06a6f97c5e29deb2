/** Tests keys that are rewritten faster than a link can carry them. */
import t from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import type { Simulation } from '../../../simulation/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { formed, range, runUntil } from '../fixtures/narrow.js'

t.setTimeout(fileTimeoutMs)

const padding = 'x'.repeat(4_000)
const bulkKeys = range(40).map((i) => `k${i}`)

/** Rewrites a random one of `bulkKeys` every `everyMs`, and a status ten times per second. */
function overload(sim: Simulation, writer: Telepathine, seed: number, everyMs: number): void {
  for (const key of bulkKeys) writer.set(key, padding)
  writer.set('status', sim.now())
  let random = seed * 7_919
  writer.every(everyMs, () => {
    random = (random * 48_271) % 2_147_483_647
    writer.set(bulkKeys[random % bulkKeys.length]!, padding + random)
  })
  writer.every(100, () => writer.set('status', sim.now()))
}

/** Returns the highest age that any of the timestamps reaches during the next `ms`. */
async function measureMaxAge(sim: Simulation, ms: number, read: () => unknown[]): Promise<number> {
  let maxAgeMs = 0
  for (const start = sim.now(); sim.now() < start + ms; await sim.run(100))
    for (const writtenAt of read()) maxAgeMs = Math.max(maxAgeMs, sim.now() - Number(writtenAt ?? start))
  return maxAgeMs
}

for (const peers of [2, 4]) {
  t.test(`among ${peers} peers, a hot key is refreshed on an overloaded link, after the earlier writes`, async (t) => {
    const sim = await formed(t, { peers })
    const [writer, reader] = sim.peers as [Telepathine, Telepathine]
    sim.network.throttle(1, { receiveBytesPerSecond: 100_000 })
    overload(sim, writer, 1, 20)
    let count = 0
    writer.every(100, () => {
      writer.set(`item ${++count}`, true)
      writer.set('latest', count)
    })
    const hadItem = new Set<unknown>()
    reader.know('latest', (_, latest) => hadItem.add(reader.getRemote(writer.name, `item ${String(latest)}`)))
    const maxAgeMs = await measureMaxAge(sim, 40_000, () => [reader.getRemote(writer.name, 'status')])
    t.ok(maxAgeMs < 15_000, `the status is at most ${maxAgeMs} ms old`)
    t.strictSame([...hadItem], [true])
  })
}

t.test('a hot map entry is refreshed while events overload the link', async (t) => {
  const sim = await formed(t, { peers: 4 })
  const [writer, reader] = sim.peers as [Telepathine, Telepathine]
  sim.network.throttle(1, { receiveBytesPerSecond: 100_000 })
  writer.every(20, () => writer.say('e', padding, 3_000))
  writer.every(100, () => writer.map('m').set('status', sim.now()))
  const maxAgeMs = await measureMaxAge(sim, 60_000, () => [reader.map('m').get('status')])
  t.ok(maxAgeMs < 40_000, `the status is at most ${maxAgeMs} ms old`)
})

t.test('hot keys are refreshed if logs are pushed, because every uplink is overloaded with events', async (t) => {
  const sim = await formed(t, { peers: 3 })
  for (const [i, peer] of sim.peers.entries()) {
    sim.network.throttle(i, { sendBytesPerSecond: 100_000 })
    peer.every(5, () => peer.say('e', padding.slice(3_000), 3_000))
    peer.every(100, () => peer.set('status', sim.now()))
  }
  const [reader, ...writers] = sim.peers as [Telepathine, ...Telepathine[]]
  const maxAgeMs = await measureMaxAge(sim, 120_000, () => writers.map(({ name }) => reader.getRemote(name, 'status')))
  t.ok(maxAgeMs < 90_000, `the status is at most ${maxAgeMs} ms old`)
})

for (const everyMs of [100, 25]) {
  t.test(`peers that copy from each other join with every key, with a write every ${everyMs} ms`, async (t) => {
    const missing: string[] = []
    for (let seed = 1; seed <= 20; seed++) {
      const sim = await formed(t, { peers: 1, seed, latencyMs: [18, 22] })
      const writer = sim.peers[0]!
      overload(sim, writer, seed, everyMs)
      sim.network.throttle(0, { sendBytesPerSecond: 100_000 })
      let joined = 0
      const check = (peer: Telepathine): void => {
        joined++
        missing.push(...['status', ...bulkKeys].filter((key) => peer.getRemote(writer.name, key) === undefined))
      }
      for (let i = 0; i < 4; i++) {
        void sim.add().joined().then(check)
        await sim.run(100 * seed)
      }
      await runUntil(sim, () => joined === 4)
    }
    t.strictSame(missing, [])
  })
}
